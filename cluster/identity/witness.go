package identity

import (
	"crypto/x509"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// SignWitness issues the certificate of a witness. It names no host, so that no client accepts it.
// It lasts as long as the CA, because a witness cannot replace a certificate that has expired.
func (a *Authority) SignWitness(csrDER []byte, node cairn.NodeID, incarnation int64) ([]byte, error) {
	request, err := parseRequest(csrDER)
	if err != nil {
		return nil, err
	}
	template := newLeafTemplate(Subject{Kind: SubjectWitness, Name: string(node), Incarnation: incarnation}, a.Certificate.NotBefore, 0)
	template.NotBefore, template.NotAfter = a.Certificate.NotBefore, a.Certificate.NotAfter
	template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	if template.SerialNumber, err = newSerial(); err != nil {
		return nil, err
	}
	return a.signRequest(template, request)
}

// checkKeysFitRole requires that a witness has no keys, and that a storage node has them.
func (i *Identity) checkKeysFitRole(subject Subject, issuer *Authority) error {
	switch {
	case i.IsWitness != (subject.Kind == SubjectWitness):
		return fmt.Errorf("node certificate: is for %s, which is not this node's role: %w", subject, cairn.ErrCorrupt)
	case i.IsWitness && (issuer.key != nil || len(i.ClusterKey) > 0):
		return fmt.Errorf("node %s: is a witness, but has keys of the cluster: %w", i.Name, cairn.ErrCorrupt)
	case !i.IsWitness && issuer.key == nil:
		return fmt.Errorf("certificate authority: its key is missing: %w", cairn.ErrCorrupt)
	}
	return nil
}

// nodeOfPeer returns the node at the other end of a connection. It accepts a witness only for the
// protocols that a voter needs.
func nodeOfPeer(peer Subject, protocol string) (cairn.NodeID, error) {
	if slices.Contains([]string{ProtocolGRPC, ProtocolRaft, ProtocolProbe}, protocol) {
		return peer.Member()
	}
	return peer.Node()
}
