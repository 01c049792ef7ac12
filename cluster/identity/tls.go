package identity

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// ALPN names of the protocols that share the cluster port.
const (
	ProtocolMirror = "cairn-mirror" // streams of synchronous volumes; node certificate required
	ProtocolGRPC   = "h2"           // clients and peers; client certificate required
	ProtocolRaft   = "cairn-raft"   // Raft streams; node certificates only
	ProtocolProbe  = "cairn-probe"  // probes between nodes; node certificates only
	ProtocolPath   = "cairn-path"   // probes of one of two networks; node certificates only
	ProtocolStream = "cairn-stream" // another protocol, movable between two networks; node certificates only
	ProtocolJoin   = "cairn-join"   // JoinService; no client certificate
)

// ServerConfig returns the TLS configuration for serving as this node. auth sets the client
// certificate policy.
func (i *Identity) ServerConfig(auth tls.ClientAuthType, protocols ...string) *tls.Config {
	return i.WithClientCAs(&tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: protocols,
		ClientAuth: auth,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return i.credential.Load(), nil
		},
		VerifyConnection: func(state tls.ConnectionState) error {
			if len(state.PeerCertificates) == 0 {
				// Accept a client without a certificate: if the auth policy required one,
				// crypto/tls has already rejected the client.
				return nil
			}
			subject, err := PeerOf(state)
			if err == nil && slices.Contains([]string{ProtocolRaft, ProtocolMirror, ProtocolProbe, ProtocolPath, ProtocolStream}, state.NegotiatedProtocol) {
				_, err = nodeOfPeer(subject, state.NegotiatedProtocol)
			}
			return err
		},
		// Session resumption would let a certificate be used after it expires.
		SessionTicketsDisabled: true,
	})
}

// WithClientCAs makes config verify clients against the CAs that are trusted at the time of each
// handshake, and returns config. Later changes to config have no effect.
func (i *Identity) WithClientCAs(config *tls.Config) *tls.Config {
	base := config.Clone()
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		now := base.Clone()
		now.ClientCAs = i.Roots()
		return now, nil
	}
	return config
}

// ClientConfig returns the TLS configuration for connecting to the node want, or to any node of the
// cluster if want is "". It verifies the node ID in the certificate instead of the address, so it
// detects an address that moved to another machine.
func (i *Identity) ClientConfig(protocol string, want cairn.NodeID) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{protocol},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return i.credential.Load(), nil
		},
		// VerifyConnection checks the chain and the node ID, which is not a host name.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			return verifyNode(state, i.Roots(), want, time.Now())
		},
	}
}

// verifyNode checks the peer's certificate chain, and that its URI names the wanted node.
func verifyNode(state tls.ConnectionState, roots *x509.CertPool, want cairn.NodeID, now time.Time) error {
	if len(state.PeerCertificates) == 0 {
		return fmt.Errorf("peer: sent no certificate: %w", cairn.ErrUnauthenticated)
	}
	leaf := state.PeerCertificates[0]
	options := x509.VerifyOptions{Roots: roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
	if _, err := leaf.Verify(options); err != nil {
		return fmt.Errorf("peer: %w: %w", err, cairn.ErrUnauthenticated)
	}
	subject, err := SubjectOf(leaf)
	if err != nil {
		return err
	}
	node, err := nodeOfPeer(subject, state.NegotiatedProtocol)
	if err != nil {
		return err
	}
	if want != "" && node != want {
		return fmt.Errorf("peer: is node %s, want node %s: %w", node, want, cairn.ErrUnauthenticated)
	}
	return nil
}

// PinnedConfig returns the TLS configuration for a machine that has only a join token. The server
// must present a node certificate signed by the CA with the pinned fingerprint before any part of
// the token is sent. Validity dates are not checked, because the machine's clock may be wrong; the
// join protocol reports that itself.
func PinnedConfig(fingerprint string) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{ProtocolJoin},
		InsecureSkipVerify: true, // VerifyConnection checks the chain against the pinned fingerprint.
		VerifyConnection: func(state tls.ConnectionState) error {
			for _, certificate := range state.PeerCertificates {
				if Fingerprint(certificate.Raw) != fingerprint {
					continue
				}
				roots := x509.NewCertPool()
				roots.AddCert(certificate)
				return verifyNode(state, roots, "", state.PeerCertificates[0].NotBefore)
			}
			return fmt.Errorf("server: belongs to another cluster than the token (its certificate authority has another fingerprint), or has replaced its CA since the token was made: %w", cairn.ErrUnauthenticated)
		},
	}
}
