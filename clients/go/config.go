package thane

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Config holds the settings of a [Client]. The zero value reads them from the environment.
type Config struct {
	// Address is HOST:PORT, https://HOST:PORT or unix:///PATH. It defaults to $THANE_HTTP_ADDR, $CONSUL_HTTP_ADDR or
	// 127.0.0.1:8500.
	Address string
	// Token defaults to $THANE_TOKEN, $CONSUL_HTTP_TOKEN_FILE or $CONSUL_HTTP_TOKEN.
	Token string
	// Logf receives warnings about retries, gaps and lost locks. It defaults to [log.Printf].
	Logf func(format string, args ...any)
	// CAFile is a PEM file with the trusted certificates, and turns on HTTPS. It defaults to $CONSUL_CACERT, $CONSUL_CAPATH
	// or the system's certificates.
	CAFile string
	// TLS turns on HTTPS, and replaces the configuration from Consul's environment variables.
	TLS *tls.Config
}

// url returns the agent's address, with the scheme http, https or unix.
func (c Config) url() (*url.URL, error) {
	own := firstSet(c.Address, os.Getenv("THANE_HTTP_ADDR"))
	address := firstSet(own, os.Getenv("CONSUL_HTTP_ADDR"), "127.0.0.1:8500")
	hasScheme := strings.Contains(address, "://")
	full := address
	if !hasScheme {
		full = "http://" + address
	}
	u, err := url.Parse(full)
	if err == nil && u.Scheme == "unix" && u.Host == "" && u.Path != "" {
		return u, nil
	}
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" || (u.Path != "" && u.Path != "/") {
		return nil, fmt.Errorf("invalid address %q: use HOST:PORT, https://HOST:PORT or unix:///PATH", address)
	}

	isTLS := c.CAFile != "" || c.TLS != nil
	if isTLS && hasScheme && u.Scheme == "http" {
		return nil, fmt.Errorf("the address %q contradicts the TLS options: use https://", address)
	}
	// As in Consul, CONSUL_HTTP_SSL overrides the http:// of CONSUL_HTTP_ADDR.
	if !isTLS && (!hasScheme || own == "") {
		isTLS, err = boolVariable("CONSUL_HTTP_SSL", false)
	}
	if isTLS {
		u.Scheme = "https"
	}
	return u, err
}

func (c Config) token() (string, error) {
	// A shell keeps the carriage returns of a file that was saved with CRLF.
	token := firstSet(c.Token, strings.TrimRight(os.Getenv("THANE_TOKEN"), "\r"))
	if file := os.Getenv("CONSUL_HTTP_TOKEN_FILE"); token == "" && file != "" {
		text, err := os.ReadFile(file)
		if err != nil {
			return "", fmt.Errorf("cannot read $CONSUL_HTTP_TOKEN_FILE: %w", err)
		}
		token = strings.TrimSpace(string(text))
	}
	token = strings.TrimSpace(firstSet(token, os.Getenv("CONSUL_HTTP_TOKEN")))
	if strings.ContainsAny(token, "\r\n") {
		return "", errors.New("the token must be a single line of text")
	}
	return token, nil
}

func (c Config) tlsConfig(host string) (*tls.Config, error) {
	if c.TLS != nil {
		if c.CAFile != "" {
			return nil, errors.New("set either CAFile or TLS, not both")
		}
		config := c.TLS.Clone()
		config.ServerName = firstSet(config.ServerName, host)
		return config, nil
	}

	config := &tls.Config{ServerName: firstSet(os.Getenv("CONSUL_TLS_SERVER_NAME"), host)}
	verifies, err := boolVariable("CONSUL_HTTP_SSL_VERIFY", true)
	if err != nil {
		return nil, err
	}
	if c.CAFile == "" && !verifies {
		config.InsecureSkipVerify = true
	} else if config.RootCAs, err = loadAuthorities(firstSet(c.CAFile, os.Getenv("CONSUL_CACERT")), os.Getenv("CONSUL_CAPATH")); err != nil {
		return nil, err
	}

	if certificate, key := os.Getenv("CONSUL_CLIENT_CERT"), os.Getenv("CONSUL_CLIENT_KEY"); certificate != "" || key != "" {
		pair, err := tls.LoadX509KeyPair(certificate, key)
		if err != nil {
			return nil, fmt.Errorf("cannot load $CONSUL_CLIENT_CERT and $CONSUL_CLIENT_KEY: %w", err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

// loadAuthorities returns nil, which stands for the system's certificates, if there is neither a file nor a directory.
func loadAuthorities(file, directory string) (*x509.CertPool, error) {
	var text []byte
	var err error
	switch {
	case file != "":
		text, err = os.ReadFile(file)
	case directory != "":
		var entries []os.DirEntry
		entries, err = os.ReadDir(directory)
		for _, entry := range entries {
			// The directory may also hold subdirectories, and keys that this process cannot read.
			content, _ := os.ReadFile(filepath.Join(directory, entry.Name()))
			text = append(append(text, content...), '\n')
		}
	default:
		return nil, nil
	}
	pool := x509.NewCertPool()
	if err == nil && !pool.AppendCertsFromPEM(text) {
		err = errors.New("there are none in PEM format")
	}
	if err != nil {
		return nil, fmt.Errorf("cannot load certificates from %q: %w", firstSet(file, directory), err)
	}
	return pool, nil
}

func boolVariable(name string, fallback bool) (bool, error) {
	text := firstSet(os.Getenv(name), strconv.FormatBool(fallback))
	value, err := strconv.ParseBool(strings.ToLower(text))
	if err != nil {
		return false, fmt.Errorf("$%s is %q, but must be true or false", name, text)
	}
	return value, nil
}

func firstSet(values ...string) string {
	for _, value := range values {
		if value != "" {
			return value
		}
	}
	return ""
}
