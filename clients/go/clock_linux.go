package thane

import (
	"syscall"
	"time"
	"unsafe"
)

const clockBoottime = 7

// instant is a reading of a clock that keeps running while the machine is suspended, as leases do. Go's own monotonic
// clock stops.
type instant time.Duration

func now() instant {
	var reading syscall.Timespec
	if _, _, errno := syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, clockBoottime, uintptr(unsafe.Pointer(&reading)), 0); errno != 0 {
		// Linux has had this clock since 2.6.39. Without it, no lock would be safe.
		panic("thane: cannot read CLOCK_BOOTTIME: " + errno.Error())
	}
	return instant(reading.Nano())
}

func (i instant) elapsed() time.Duration { return time.Duration(now() - i) }
