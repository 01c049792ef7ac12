package identity

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
)

// trustedCAs holds the certificate authorities that a node trusts.
type trustedCAs struct {
	current *Authority // the cluster's CA
	next    *Authority // the CA that is replacing current; nil outside a rotation
}

// selectTrustedCAs returns the CA with the given fingerprint and the next newer CA, if any. Older
// CAs are no longer trusted. The known list must be ordered oldest first.
func selectTrustedCAs(known []*Authority, fingerprint string) (*trustedCAs, error) {
	for i, a := range known {
		if a.Fingerprint() != fingerprint {
			continue
		}
		chosen := &trustedCAs{current: a}
		if i+1 < len(known) {
			chosen.next = known[i+1]
		}
		return chosen, nil
	}
	return nil, fmt.Errorf("certificate authority: belongs to another cluster: %w", cairn.ErrCorrupt)
}

func (a *trustedCAs) listCAs() []*Authority {
	if a.next == nil {
		return []*Authority{a.current}
	}
	return []*Authority{a.current, a.next}
}

// Authority returns the cluster's current CA.
func (i *Identity) Authority() *Authority { return i.authorities.Load().current }

// Successor returns the CA that is replacing the current one, or nil outside a rotation.
func (i *Identity) Successor() *Authority { return i.authorities.Load().next }

// Roots returns a pool of the currently trusted CA certificates. The set changes during a rotation.
func (i *Identity) Roots() *x509.CertPool {
	pool := x509.NewCertPool()
	for _, a := range i.authorities.Load().listCAs() {
		pool.AddCert(a.Certificate)
	}
	return pool
}

// EncodeAuthorities returns the certificates and private keys of all trusted CAs, as PEM.
func (i *Identity) EncodeAuthorities() (certificates, keys []byte, err error) {
	for _, a := range i.authorities.Load().listCAs() {
		certPEM, keyPEM, err := a.EncodePEM()
		if err != nil {
			return nil, nil, err
		}
		certificates, keys = append(certificates, certPEM...), append(keys, keyPEM...)
	}
	return certificates, keys, nil
}

// Issuer returns the CA that signed this node's certificate. This node uses the same CA to sign
// other nodes' certificates.
func (i *Identity) Issuer() *Authority {
	own := i.credential.Load().Certificate[1]
	for _, a := range i.authorities.Load().listCAs() {
		if bytes.Equal(a.Certificate.Raw, own) {
			return a
		}
	}
	return i.Authority()
}

// Secret returns the key from which console sessions and passwords are derived. It changes with
// each CA rotation, which makes a leaked copy useless. ClusterKey never changes, because attached
// volumes depend on secrets derived from it.
func (i *Identity) Secret() []byte {
	if secret := i.Authority().secret; len(secret) > 0 {
		return secret
	}
	return i.ClusterKey
}

// TrustSuccessorCA stores next as the successor of the cluster's CA and starts trusting it. It
// discards an earlier successor that never became the cluster's CA.
func (i *Identity) TrustSuccessorCA(next *Authority) error {
	if i.IsWitness != (next.key == nil) {
		return fmt.Errorf("certificate authority: a storage node needs its key, and a witness must not get it: %w", cairn.ErrInvalid)
	}
	i.caFilesMu.Lock()
	defer i.caFilesMu.Unlock()
	if err := i.promoteSuccessorCAFiles(); err != nil {
		return err
	}
	certPEM, keyPEM, err := next.EncodePEM()
	if err != nil {
		return err
	}
	if err := i.files.writeSecret(fileSuccessor, append(certPEM, keyPEM...)); err != nil {
		return err
	}
	i.authorities.Store(&trustedCAs{current: i.Authority(), next: next})
	return nil
}

// RenewWithSuccessorCA gives the node a new key and a certificate signed by the successor CA.
func (i *Identity) RenewWithSuccessorCA(hosts []string, now time.Time) error {
	next := i.Successor()
	if next == nil {
		return fmt.Errorf("certificate authority: this node has no successor CA: %w", cairn.ErrPrecondition)
	}
	if i.Issuer() == next {
		return nil
	}
	request, key, err := NewRequest(hosts)
	if err != nil {
		return err
	}
	der, err := next.SignNode(request, i.Node, i.Incarnation(), now)
	if err != nil {
		return err
	}
	return i.Renew(der, key)
}

// CommitAuthority completes a CA rotation on this node, making the new CA the current one. It does
// so only if the new CA has the given fingerprint, which comes from the replicated state.
func (i *Identity) CommitAuthority(fingerprint string) error {
	i.caFilesMu.Lock()
	defer i.caFilesMu.Unlock()
	if next := i.Successor(); next != nil && next.Fingerprint() == fingerprint {
		// This write is the commit point. Afterwards the old CA is untrusted, even after a crash.
		if err := i.writeIdentityFile(i.files, fingerprint); err != nil {
			return err
		}
		i.authorities.Store(&trustedCAs{current: next})
	}
	return i.promoteSuccessorCAFiles()
}

// promoteSuccessorCAFiles moves the new CA's certificate and key into ca.crt and ca.key, once a CA
// rotation is committed.
func (i *Identity) promoteSuccessorCAFiles() error {
	dir, current := identityDir(i.dataDir), i.Authority()
	successor, err := loadSuccessorCA(i.files)
	if err != nil || successor == nil || successor.Fingerprint() != current.Fingerprint() {
		return err
	}
	if err := i.signAdminCertAgain(current); err != nil {
		return err
	}
	certPEM, keyPEM, err := current.EncodePEM()
	if err != nil {
		return err
	}
	if err := i.files.writeSecret(fileCAKey, keyPEM); err != nil {
		return err
	}
	if err := replaceFile(dir, fileCACert, certPEM); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(dir, fileSuccessor)); err != nil {
		return fmt.Errorf("identity: %w", err)
	}
	return syncDir(dir)
}

// loadSuccessorCA reads the new CA that TrustSuccessorCA stored for a CA rotation. It returns nil
// if there is none.
func loadSuccessorCA(f *secretFiles) (*Authority, error) {
	data, err := f.readSecret(fileSuccessor)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("identity: %w", err)
	}
	block, key := pem.Decode(data)
	if block == nil {
		return nil, fmt.Errorf("%s: no PEM certificate: %w", f.path(fileSuccessor), cairn.ErrCorrupt)
	}
	return ParseAuthority(pem.EncodeToMemory(block), key)
}
