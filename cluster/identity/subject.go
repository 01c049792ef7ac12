package identity

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
)

// The kinds of certificate subject. A witness has its own, so that it gets no right of a node unless
// a check names it.
const (
	SubjectNode    = "node"
	SubjectWitness = "witness"
	SubjectUser    = "user"
)

// Subject is the node or user that a certificate identifies.
type Subject struct {
	Kind string // SubjectNode, SubjectWitness or SubjectUser
	Name string // node ID or user name
	// Incarnation increases each time a node moves or is declared lost, so that its older
	// certificates can be rejected.
	Incarnation int64
}

// String renders "node/<id>" or "user/<name>", the form in which commands record their actor.
func (s Subject) String() string { return s.Kind + "/" + s.Name }

func (s Subject) url() *url.URL {
	uri := &url.URL{Scheme: "cairn", Host: s.Kind, Path: "/" + s.Name}
	if s.Incarnation != 0 {
		uri.RawQuery = url.Values{"incarnation": {strconv.FormatInt(s.Incarnation, 10)}}.Encode()
	}
	return uri
}

// Node returns the subject's node ID, or cairn.ErrDenied if the subject is not a storage node.
func (s Subject) Node() (cairn.NodeID, error) {
	if s.Kind != SubjectNode {
		return "", fmt.Errorf("certificate of %s: only a node may do this: %w", s, cairn.ErrDenied)
	}
	return cairn.NodeID(s.Name), nil
}

// IsMember reports whether the subject is a storage node or a witness.
func (s Subject) IsMember() bool { return s.Kind == SubjectNode || s.Kind == SubjectWitness }

// Member is like Node, but also accepts a witness.
func (s Subject) Member() (cairn.NodeID, error) {
	if s.IsMember() {
		return cairn.NodeID(s.Name), nil
	}
	return s.Node()
}

// SubjectOf returns the subject of a certificate whose chain has been verified. The certificate
// must have exactly one URI, with the scheme cairn.
func SubjectOf(certificate *x509.Certificate) (Subject, error) {
	if len(certificate.URIs) != 1 {
		return Subject{}, fmt.Errorf("certificate %q: has %d names, want one: %w", certificate.Subject.CommonName, len(certificate.URIs), cairn.ErrUnauthenticated)
	}
	uri := certificate.URIs[0]
	name := strings.TrimPrefix(uri.Path, "/")
	if uri.Scheme != "cairn" || uri.Host != SubjectNode && uri.Host != SubjectWitness && uri.Host != SubjectUser || name == "" {
		return Subject{}, fmt.Errorf("certificate %q: %s is neither a node nor a user: %w", certificate.Subject.CommonName, uri, cairn.ErrUnauthenticated)
	}
	subject := Subject{Kind: uri.Host, Name: name}
	if text := uri.Query().Get("incarnation"); text != "" {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return Subject{}, fmt.Errorf("certificate %q: incarnation: %w: %w", certificate.Subject.CommonName, err, cairn.ErrUnauthenticated)
		}
		subject.Incarnation = n
	}
	return subject, nil
}

// PeerOf returns the subject of a connection's peer. The handshake must have verified the chain.
func PeerOf(state tls.ConnectionState) (Subject, error) {
	if len(state.PeerCertificates) == 0 {
		return Subject{}, fmt.Errorf("connection: has no certificate: %w", cairn.ErrUnauthenticated)
	}
	return SubjectOf(state.PeerCertificates[0])
}
