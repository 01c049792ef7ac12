package identity_test

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
)

// TestCARotationSwitchesNodeToNewCA runs all steps of a CA rotation on one node.
func TestCARotationSwitchesNodeToNewCA(t *testing.T) {
	dir := t.TempDir()
	id, _ := bootstrapIdentity(t, dir)
	first, secret := id.Authority(), id.Secret()
	next, err := identity.NewSuccessor("demo", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	if err := id.RenewWithSuccessorCA(nil, time.Now()); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("Adopt() without a successor CA = %v", err)
	}
	if err := id.TrustSuccessorCA(next); err != nil {
		t.Fatal(err)
	}
	if id.Authority() != first || id.Issuer() != first || !bytes.Equal(id.Secret(), secret) || !trustsCA(id, first) || !trustsCA(id, next) {
		t.Error("the successor CA became current too early, or one of the CAs is not trusted")
	}
	if err := id.CommitAuthority(first.Fingerprint()); err != nil || id.Successor() == nil {
		t.Errorf("CommitAuthority() with the old fingerprint = %v, successor %v", err, id.Successor())
	}
	before := issueNodeCert(t, first, id)
	if err := id.RenewWithSuccessorCA([]string{"127.0.0.1"}, time.Now()); err != nil || id.Issuer() != next {
		t.Fatalf("%v, issuer %v", err, id.Issuer())
	}
	if err := id.Renew(before.der, before.key); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("Renew() with a certificate from the old CA = %v", err)
	}
	if err := id.CommitAuthority(next.Fingerprint()); err != nil {
		t.Fatal(err)
	}
	if err := id.CommitAuthority(first.Fingerprint()); err != nil {
		t.Errorf("CommitAuthority() with a stale fingerprint = %v", err)
	}
	loaded, err := identity.Load(dir)
	if err != nil {
		t.Fatal(err)
	}
	for name, id := range map[string]*identity.Identity{"running": id, "started again": loaded} {
		if id.Authority().Fingerprint() != next.Fingerprint() || id.Successor() != nil || trustsCA(id, first) || bytes.Equal(id.Secret(), secret) {
			t.Errorf("%s: the old CA is still trusted", name)
		}
	}
	admin, err := identity.LoadAdmin(dir)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(admin.CertificatePEM, admin.KeyPEM)
	if err != nil {
		t.Fatal(err)
	}
	_, err = pair.Leaf.Verify(x509.VerifyOptions{Roots: loaded.Roots(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	if err != nil || identity.Serial(pair.Leaf) != id.Founder.Serial || !pair.Leaf.NotAfter.Equal(time.Unix(0, id.Founder.ExpiresAt).Truncate(time.Second)) {
		t.Errorf("the administrator's certificate: %v, serial %s", err, identity.Serial(pair.Leaf))
	}
}

// TestCARotationResumesAfterCrash simulates a power failure after each file write. The node must
// start with one of the two CAs, and a retry must complete the rotation.
func TestCARotationResumesAfterCrash(t *testing.T) {
	dir := t.TempDir()
	id, _ := bootstrapIdentity(t, dir)
	next, err := identity.NewSuccessor("demo", time.Now())
	if err == nil {
		err = id.TrustSuccessorCA(next)
	}
	if err == nil {
		err = id.RenewWithSuccessorCA(nil, time.Now())
	}
	if err != nil {
		t.Fatal(err)
	}
	before := readIdentityFiles(t, dir)
	if err := id.CommitAuthority(next.Fingerprint()); err != nil {
		t.Fatal(err)
	}
	after := readIdentityFiles(t, dir)
	written := []string{"identity.json", "admin.pem", "ca.key", "ca.crt", "ca.next"}
	for n := range len(written) + 1 {
		crashed := t.TempDir()
		if err := os.Mkdir(filepath.Join(crashed, "identity"), 0o700); err != nil {
			t.Fatal(err)
		}
		now := make(map[string][]byte)
		for name, data := range before {
			now[name] = data
		}
		for _, name := range written[:n] {
			now[name] = after[name]
		}
		for name, data := range now {
			if data == nil {
				continue
			}
			if err := os.WriteFile(filepath.Join(crashed, "identity", name), data, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		id, err := identity.Load(crashed)
		if err != nil {
			t.Fatalf("after %d files: %v", n, err)
		}
		if done := n > 0; trustsCA(id, next) != true || (id.Authority().Fingerprint() == next.Fingerprint()) != done {
			t.Errorf("after %d files: the authority is %s", n, id.Authority().Fingerprint())
		}
		if err := id.CommitAuthority(next.Fingerprint()); err != nil {
			t.Errorf("after %d files: %v", n, err)
		}
		for name, data := range readIdentityFiles(t, crashed) {
			// admin.pem differs because each run re-signs it.
			if name != "admin.pem" && !bytes.Equal(data, after[name]) {
				t.Errorf("after %d files: %s differs", n, name)
			}
		}
		if _, err := os.Stat(filepath.Join(crashed, "identity", "ca.next")); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("after %d files: the successor CA file still exists: %v", n, err)
		}
	}
}

func readIdentityFiles(t *testing.T, dir string) map[string][]byte {
	t.Helper()
	entries, err := os.ReadDir(filepath.Join(dir, "identity"))
	if err != nil {
		t.Fatal(err)
	}
	all := make(map[string][]byte)
	for _, entry := range entries {
		if all[entry.Name()], err = os.ReadFile(filepath.Join(dir, "identity", entry.Name())); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

func trustsCA(id *identity.Identity, a *identity.Authority) bool {
	_, err := a.Certificate.Verify(x509.VerifyOptions{Roots: id.Roots()})
	return err == nil
}

type signedCert struct{ der, key []byte }

func issueNodeCert(t *testing.T, a *identity.Authority, id *identity.Identity) signedCert {
	t.Helper()
	request, key, err := identity.NewRequest(nil)
	if err != nil {
		t.Fatal(err)
	}
	der, err := a.SignNode(request, id.Node, 0, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return signedCert{der, key}
}

// TestCARotationCompletesAfterRestore checks that a backup taken during a rotation contains both
// CAs, so that the rotation can be completed after a restore.
func TestCARotationCompletesAfterRestore(t *testing.T) {
	id, _ := bootstrapIdentity(t, t.TempDir())
	next, err := identity.NewSuccessor("demo", time.Now())
	if err == nil {
		err = id.TrustSuccessorCA(next)
	}
	if err != nil {
		t.Fatal(err)
	}
	certificates, keys, err := id.EncodeAuthorities()
	if err != nil {
		t.Fatal(err)
	}
	restored, err := identity.Restore(&cairn.Node{ID: id.Node, Name: id.Name}, 1, identity.Grant{
		Cluster: id.Cluster, AuthorityPEM: certificates, SignerPEM: keys, GossipKey: id.GossipKey, ClusterKey: id.ClusterKey,
	}, nil, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := restored.Commit(dir, func(string) error { return nil }); err != nil {
		t.Fatal(err)
	}
	loaded, err := identity.Load(dir)
	if err != nil {
		t.Fatal(err)
	}
	if loaded.Authority().Fingerprint() != id.Authority().Fingerprint() || loaded.Successor() == nil {
		t.Fatalf("the successor is %v", loaded.Successor())
	}
	if err := loaded.RenewWithSuccessorCA(nil, time.Now()); err != nil {
		t.Fatal(err)
	}
	if err := loaded.CommitAuthority(next.Fingerprint()); err != nil || loaded.Authority().Fingerprint() != next.Fingerprint() || bytes.Equal(loaded.Secret(), id.Secret()) {
		t.Errorf("%v, the authority is %s", err, loaded.Authority().Fingerprint())
	}
}
