package identity

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"slices"

	"github.com/cairn-storage/cairn"
)

// CredentialWithAddress returns a server certificate like the node's own that is also valid for a
// service address. It has the same key, and expires at the same time.
func (i *Identity) CredentialWithAddress(address net.IP) (*tls.Certificate, error) {
	own := i.Credential()
	old, issuer := own.Leaf, i.findIssuer(own.Leaf)
	if issuer == nil {
		return nil, fmt.Errorf("node certificate: its CA is no longer trusted: %w", cairn.ErrStale)
	}
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: serial, Subject: old.Subject, URIs: old.URIs, NotBefore: old.NotBefore, NotAfter: old.NotAfter,
		KeyUsage: old.KeyUsage, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		DNSNames: old.DNSNames, IPAddresses: append(slices.Clone(old.IPAddresses), address),
	}, issuer.Certificate, old.PublicKey, issuer.key)
	if err != nil {
		return nil, fmt.Errorf("certificate for %s: %w", address, err)
	}
	return &tls.Certificate{Certificate: [][]byte{der, issuer.Certificate.Raw}, PrivateKey: own.PrivateKey}, nil
}
