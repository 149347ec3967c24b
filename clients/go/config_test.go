//go:build linux

package thane_test

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"thane"
)

// newWith creates a client while some variables, given as NAME=VALUE, are set.
func newWith(config thane.Config, variables ...string) (*thane.Client, error) {
	for _, variable := range variables {
		name, value, _ := strings.Cut(variable, "=")
		check(os.Setenv(name, value))
		defer os.Unsetenv(name)
	}
	return thane.New(config)
}

func listMembers(config thane.Config, variables ...string) error {
	_, err := must(newWith(config, variables...)).Members(ctx, thane.MemberFilter{})
	return err
}

func TestTheTokenComesFromTheFirstSourceThatHasOne(t *testing.T) {
	settle()
	file := filepath.Join(t.TempDir(), "token")
	check(os.WriteFile(file, []byte(a.token+"\n"), 0o600))
	address, fromFile := "CONSUL_HTTP_ADDR="+a.unix(), "CONSUL_HTTP_TOKEN_FILE="+file
	check(listMembers(thane.Config{}, address, "CONSUL_HTTP_TOKEN="+a.token))
	check(listMembers(thane.Config{}, address, "CONSUL_HTTP_TOKEN=wrong", fromFile))
	if listMembers(thane.Config{}, address, fromFile, "THANE_TOKEN=wrong") == nil {
		t.Error("THANE_TOKEN was ignored")
	}
	check(listMembers(thane.Config{Token: a.token}, address, "THANE_TOKEN=wrong"))
}

func TestConsulsVariablesTurnOnAndVerifyHTTPS(t *testing.T) {
	settle()
	authorities := t.TempDir()
	for _, file := range []string{certificate, privateKey} {
		check(os.Symlink(file, filepath.Join(authorities, filepath.Base(file))))
	}
	connect := func(variables []string) *thane.Client {
		return must(newWith(thane.Config{Token: a.token}, append([]string{"CONSUL_HTTP_ADDR=" + a.http, "CONSUL_HTTP_SSL=true"}, variables...)...))
	}
	name, authority := "CONSUL_TLS_SERVER_NAME=localhost", "CONSUL_CACERT="+certificate
	for _, variables := range [][]string{
		{name, authority},
		{name, "CONSUL_CAPATH=" + authorities, "CONSUL_HTTP_ADDR=http://" + a.http},
		{"CONSUL_HTTP_SSL_VERIFY=false"},
		{"THANE_HTTP_ADDR=" + dev.url()},
	} {
		must(connect(variables).Members(ctx, thane.MemberFilter{}))
	}

	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for _, variables := range [][]string{{name}, {authority}, {"CONSUL_HTTP_ADDR=" + dev.http}} {
		client := connect(variables)
		failsWith(t, client.Keys.Watch(ctx, "", nil), thane.ErrTLS)
		failsWith(t, client.Subscribe(ctx, "tls", thane.SubscribeOptions{}, nil), thane.ErrTLS)
		_, err := client.Lock(ctx, "tls", thane.LockOptions{})
		failsWith(t, err, thane.ErrTLS)
		_, err = client.Services.Register(ctx, thane.Service{Name: "tls"})
		failsWith(t, err, thane.ErrTLS)
	}
}

func TestInvalidSettingsAreRejected(t *testing.T) {
	for _, config := range []thane.Config{
		{Address: "ftp://host"}, {Address: "host:port"}, {Address: "unix://relative/path"}, {Address: "host:8500/v1"},
		{Address: "http://host", CAFile: certificate}, {CAFile: privateKey}, {Token: "two\r\nlines"},
	} {
		if _, err := thane.New(config); err == nil {
			t.Errorf("%+v was accepted", config)
		}
	}
	for _, name := range []string{"HTTP_SSL", "HTTP_SSL_VERIFY", "HTTP_TOKEN_FILE", "CACERT", "CAPATH", "CLIENT_CERT", "CLIENT_KEY"} {
		if _, err := newWith(thane.Config{}, "CONSUL_HTTP_SSL=true", "CONSUL_"+name+"=missing"); err == nil {
			t.Errorf("CONSUL_%s was ignored", name)
		}
	}
}

func TestAClientCertificateIsSentAndItsAbsenceIsPermanent(t *testing.T) {
	proxy := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"members":[{"name":"a","unknown":true}],"unknown":1}`)
	}))
	proxy.Config.ErrorLog = log.New(io.Discard, "", 0)
	pair := must(tls.LoadX509KeyPair(certificate, privateKey))
	proxy.TLS = &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: trusted()}
	proxy.StartTLS()
	defer proxy.Close()
	config := thane.Config{Address: proxy.Listener.Addr().String(), CAFile: certificate}
	check(listMembers(config, "CONSUL_CLIENT_CERT="+certificate, "CONSUL_CLIENT_KEY="+privateKey))
	// The server's reset can overtake its alert.
	waitFor("the rejection", func() bool { return errors.Is(listMembers(config), thane.ErrTLS) })
}

func TestAnInterruptedHandshakeCanBeRetried(t *testing.T) {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	go func() { must(listener.Accept()).Close() }()
	failsWith(t, listMembers(thane.Config{Address: listener.Addr().String(), CAFile: certificate}), thane.ErrUnavailable)
}
