// Package smtptest runs a real SMTP server, aiosmtpd, for tests.
package smtptest

import (
	"crypto/x509"
	_ "embed"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Password is what a server with TLS requires of any user.
const Password = "smtp-Secret-1"

//go:embed server.py
var script string

// Mail is a mail as Python's parser has decoded it.
type Mail struct {
	To      []string // of the envelope
	Headers map[string]string
	Body    string
}

// Server accepts mail for all addresses but those that start with "unknown@". It rejects a client
// whose name has no domain.
type Server struct {
	Address string
	PEMFile string // has its self-signed certificate
	mails   chan Mail
}

// Start runs a server until the test ends.
func Start(t *testing.T, mode cairn.MailTLS) *Server {
	t.Helper()
	return StartAt(t, "127.0.0.1", mode)
}

// StartAt is like Start, at an address in the test's own network namespace.
func StartAt(t *testing.T, host string, mode cairn.MailTLS) *Server {
	t.Helper()
	if _, err := os.Stat("/usr/lib/python3/dist-packages/aiosmtpd"); err != nil {
		t.Skip("needs an SMTP server: apt-get install python3-aiosmtpd")
	}
	s := &Server{PEMFile: writeCertificate(t), mails: make(chan Mail, 100)}
	args := []string{"-c", script, host, string(mode), s.PEMFile, Password}
	output, stdout := io.Pipe()
	exited := make(chan struct{})
	t.Cleanup(func() { output.Close(); <-exited })
	go func() {
		defer close(exited)
		_, err := tool.NewMachine().Stream(t.Context(), tool.Cmd{Name: "/usr/bin/python3", Args: args}, nil, stdout)
		stdout.CloseWithError(err)
	}()
	lines, port := json.NewDecoder(output), 0
	if err := lines.Decode(&port); err != nil {
		t.Fatalf("SMTP server: %v", err)
	}
	s.Address = fmt.Sprintf("%s:%d", host, port)
	go func() {
		for m := (Mail{}); lines.Decode(&m) == nil; m = (Mail{}) {
			s.mails <- m
		}
	}()
	return s
}

// writeCertificate returns a file with the key and certificate of httptest, which are for 127.0.0.1.
func writeCertificate(t *testing.T) string {
	web := httptest.NewTLSServer(nil)
	defer web.Close()
	key, err := x509.MarshalPKCS8PrivateKey(web.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "smtp.pem")
	text := append(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: web.Certificate().Raw})...)
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// Next waits for the next mail.
func (s *Server) Next(t *testing.T) Mail {
	t.Helper()
	select {
	case m := <-s.mails:
		return m
	case <-time.After(2 * time.Minute):
		t.Fatal("no mail has arrived")
		return Mail{}
	}
}
