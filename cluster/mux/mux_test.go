package mux_test

import (
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cluster/mux"
	"github.com/cairn-storage/cairn/drivers"
)

// startMux serves a node's three protocols. Each handler writes its protocol's name and then
// echoes.
func startMux(t *testing.T, refused func(net.Addr, error)) (*identity.Identity, string) {
	t.Helper()
	id, err := identity.Bootstrap(t.TempDir(), "n1", "demo", []string{"127.0.0.1"}, 0, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m := mux.New(drivers.LimitConnections(inner, drivers.ConnLimits{Idle: 256, Active: 1, PerClient: 1}), mux.Protocols{
		identity.ProtocolGRPC: id.ServerConfig(tls.RequireAndVerifyClientCert, identity.ProtocolGRPC),
		identity.ProtocolRaft: id.ServerConfig(tls.RequireAndVerifyClientCert, identity.ProtocolRaft),
		identity.ProtocolJoin: id.ServerConfig(tls.NoClientCert, identity.ProtocolJoin),
	}, time.Minute, slog.New(slog.DiscardHandler), refused)
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	for _, name := range []string{identity.ProtocolGRPC, identity.ProtocolRaft, identity.ProtocolJoin} {
		go func() {
			for {
				conn, err := m.Listener(name).Accept()
				if err != nil {
					return
				}
				_, _ = io.WriteString(conn, name)
				go func() {
					_, _ = io.Copy(conn, conn)
					_ = conn.Close()
				}()
			}
		}()
	}
	return id, inner.Addr().String()
}

func dialAndRead(address string, config *tls.Config) (string, error) {
	dialer := &net.Dialer{Timeout: 5 * time.Second}
	conn, err := tls.DialWithDialer(dialer, "tcp", address, config)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(5 * time.Second)); err != nil {
		return "", err
	}
	_ = conn.CloseWrite() // A rejection surfaces on the read.
	response, err := io.ReadAll(conn)
	return string(response), err
}

func TestRoutesByALPN(t *testing.T) {
	id, address := startMux(t, nil)
	for _, test := range []struct {
		protocol string
		config   *tls.Config
	}{
		{identity.ProtocolGRPC, id.ClientConfig(identity.ProtocolGRPC, id.Node)},
		{identity.ProtocolRaft, id.ClientConfig(identity.ProtocolRaft, id.Node)},
		{identity.ProtocolJoin, identity.PinnedConfig(id.Cluster.CAFingerprint)},
	} {
		if got, err := dialAndRead(address, test.config); err != nil || got != test.protocol {
			t.Errorf("%s: got %q, %v", test.protocol, got, err)
		}
	}
}

func TestInvalidHandshakesAreRejected(t *testing.T) {
	refused := make(chan error, 16)
	id, address := startMux(t, func(_ net.Addr, why error) { refused <- why })
	other, err := identity.Bootstrap(t.TempDir(), "n1", "demo", nil, 0, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	without := id.ClientConfig(identity.ProtocolGRPC, id.Node)
	without.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return new(tls.Certificate), nil }
	foreign := id.ClientConfig(identity.ProtocolRaft, id.Node)
	foreign.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return other.Credential(), nil }
	unknown := id.ClientConfig("http/1.1", id.Node)
	old := id.ClientConfig(identity.ProtocolGRPC, id.Node)
	old.MinVersion, old.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
	for name, config := range map[string]*tls.Config{
		"no certificate":                     without,
		"certificate of another cluster":     foreign,
		"unknown protocol":                   unknown,
		"TLS 1.2":                            old,
		"server is another node than wanted": id.ClientConfig(identity.ProtocolRaft, "someone-else"),
		"server is of another cluster":       other.ClientConfig(identity.ProtocolRaft, ""),
		"pin of another cluster":             identity.PinnedConfig(other.Cluster.CAFingerprint),
	} {
		if got, err := dialAndRead(address, config); err == nil {
			t.Errorf("%s: was served %q", name, got)
		}
	}
	var reported []string
	for range 2 {
		select {
		case why := <-refused:
			reported = append(reported, why.Error())
		case <-time.After(5 * time.Second):
		}
	}
	if all := strings.Join(reported, "; "); !strings.Contains(all, "unknown authority") || !strings.Contains(all, "didn't provide") {
		t.Errorf("reported rejections = %q", all)
	}
	if len(refused) > 0 {
		t.Errorf("unexpected extra rejection: %v", <-refused)
	}
}

func TestPlaintextIsDropped(t *testing.T) {
	_, address := startMux(t, nil)
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := io.WriteString(conn, "GET / HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	if err := conn.SetDeadline(time.Now().Add(5 * time.Second)); err != nil {
		t.Fatal(err)
	}
	response, err := io.ReadAll(conn)
	var timeout net.Error
	if errors.As(err, &timeout) && timeout.Timeout() {
		t.Fatal("the connection was kept open")
	}
	// The only acceptable response is a TLS alert, record type 21.
	if len(response) > 0 && response[0] != 21 {
		t.Errorf("plaintext was answered with %q", response)
	}
}

func TestSilentPeersDoNotBlockOthers(t *testing.T) {
	id, address := startMux(t, nil)
	node, err := tls.Dial("tcp", address, id.ClientConfig(identity.ProtocolRaft, id.Node))
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	if _, err := io.ReadFull(node, make([]byte, len(identity.ProtocolRaft))); err != nil {
		t.Fatal(err)
	}
	for range 1000 {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
	}
	if got, err := dialAndRead(address, id.ClientConfig(identity.ProtocolRaft, id.Node)); err != nil || got != identity.ProtocolRaft {
		t.Errorf("got %q, %v", got, err)
	}
	_, _ = io.WriteString(node, "x") // A failure surfaces on the read.
	if _, err := io.ReadFull(node, make([]byte, 1)); err != nil {
		t.Errorf("the idle connection of a node was closed: %v", err)
	}
}
