// Holder holds a lock for `cargo xtask chaos order`, and prints when it has acquired and lost it.
//
// Usage: holder NAME LEASE_SECONDS
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"thane"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: holder NAME LEASE_SECONDS")
	}
	if err := hold(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func hold(name, leaseSeconds string) error {
	lease, err := time.ParseDuration(leaseSeconds + "s")
	if err != nil {
		return err
	}
	client, err := thane.New(thane.Config{})
	if err != nil {
		return err
	}
	lock, err := client.Lock(context.Background(), name, thane.LockOptions{Lease: lease})
	if err != nil {
		return err
	}
	fmt.Println("held")
	<-lock.Context().Done()
	fmt.Println("lost")
	return nil
}
