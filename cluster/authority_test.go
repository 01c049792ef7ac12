package cluster_test

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/clustertest"
	"github.com/cairn-storage/cairn/cluster/identity"
)

// TestCARotationLocksOutNoNodeOrUser rotates the CA of a running cluster. No node or user is locked
// out during the rotation, and afterwards certificates from the old CA are rejected.
func TestCARotationLocksOutNoNodeOrUser(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	leader := c.Leader()
	old := leader.Identity().Authority()
	ann := issueUserCert(t, leader, "ann")
	down := (c.Index(leader) + 1) % 3
	c.Kill(down)
	c.WaitFor("an error that clients do not retry", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 3*c.Timing.Call)
		defer cancel()
		err := leader.ReplaceAuthority(ctx, clustertest.Meta())
		if err == nil || ctx.Err() != nil || !strings.Contains(err.Error(), "node "+c.Nodes[down].Name) {
			t.Fatalf("ReplaceAuthority() with a node down = %v", err)
		}
		return errors.Is(err, cairn.ErrPrecondition)
	})
	if leader.Identity().Successor() != nil {
		t.Error("a node received the new CA's key although not all nodes were reachable")
	}
	c.Restart(down)
	c.Settle()
	begin := func() error { return c.Leader().ReplaceAuthority(t.Context(), clustertest.Meta()) }
	c.WaitFor("the CA rotation starts", func() bool {
		err := begin()
		return err == nil || errors.Is(err, cairn.ErrExists)
	})
	if err := begin(); !errors.Is(err, cairn.ErrExists) && !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("second ReplaceAuthority() = %v", err)
	}
	for _, s := range c.Nodes {
		if len(s.Authorities()) != 2 {
			c.WaitFor("two authorities on "+s.Name, func() bool { return len(s.Authorities()) == 2 })
		}
		if err := tryClientCert(t, s, ann); err != nil {
			t.Errorf("%s rejects a certificate from the old CA: %v", s.Name, err)
		}
	}
	c.Grow(4) // A node that joins during the rotation receives both CAs.

	if err := c.Leader().FinishAuthority(t.Context(), clustertest.Meta(), false); !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), "ann") {
		t.Errorf("FinishAuthority() with a user who would be locked out = %v", err)
	}
	if c.Leader().Identity().Issuer().Fingerprint() != old.Fingerprint() {
		t.Error("nodes switched to the new CA although the command was rejected")
	}
	signed, err := c.Leader().SignAgain(t.Context(), clustertest.Meta(), "ann", ann.Leaf)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Leader().SignAgain(t.Context(), clustertest.Meta(), "bob", ann.Leaf); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("another user's certificate: %v", err)
	}
	block, _ := pem.Decode(signed)
	resigned := ann
	resigned.Certificate = [][]byte{block.Bytes}
	token := c.Token("n9")
	c.WaitFor("the CA rotation finishes", func() bool {
		// Force is needed because the first administrator's certificate was not re-signed.
		err := c.Leader().FinishAuthority(t.Context(), clustertest.Meta(), true)
		if err != nil && !errors.Is(err, cairn.ErrUnavailable) && !errors.Is(err, cairn.ErrPrecondition) {
			t.Fatal(err)
		}
		return c.Leader().View().Cluster().CAFingerprint != old.Fingerprint()
	})
	for _, s := range c.Nodes {
		c.WaitFor("the old CA is dropped by "+s.Name, func() bool { return s.Identity().Authority().Fingerprint() != old.Fingerprint() })
		if err := tryClientCert(t, s, ann); err == nil {
			t.Errorf("%s accepts a certificate from the old CA", s.Name)
		}
		if err := tryClientCert(t, s, resigned); err != nil {
			t.Errorf("%s rejects a certificate from the new CA: %v", s.Name, err)
		}
	}
	if _, err := joinCluster(t, t.TempDir(), token); !errors.Is(err, cairn.ErrUnauthenticated) {
		t.Errorf("Join() with a token from before the rotation = %v", err)
	}
	for i := range c.Nodes { // Restart all nodes together, so that every connection is new.
		c.Kill(i)
	}
	for i := range c.Nodes {
		c.Open(i)
	}
	c.Grow(5)
	createShareTypeOnLeader(t, c, "after")
}

// issueUserCert creates a user and returns the user's certificate.
func issueUserCert(t *testing.T, leader *clustertest.Server, name string) tls.Certificate {
	t.Helper()
	csr, key, err := identity.NewRequest(nil)
	if err != nil {
		t.Fatal(err)
	}
	text, err := leader.IssueUser(t.Context(), clustertest.Meta(), name, cairn.UserReader, "", csr, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	certificate, err := tls.X509KeyPair(text, key)
	if err != nil {
		t.Fatal(err)
	}
	return certificate
}

// tryClientCert returns an error if the node rejects the client certificate. In TLS 1.3 the client
// learns this only on its first read.
func tryClientCert(t *testing.T, s *clustertest.Server, certificate tls.Certificate) error {
	t.Helper()
	dialer := tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{certificate}, NextProtos: []string{identity.ProtocolGRPC}}}
	conn, err := dialer.DialContext(t.Context(), "tcp", s.Address)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(clustertest.Patience * time.Second)); err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 1))
	return err
}
