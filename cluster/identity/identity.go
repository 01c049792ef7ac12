package identity

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
)

// KeyBytes is the length of the gossip key and of the cluster key.
const KeyBytes = 32

// Identity holds a node's name and certificate, the CA and the cluster's keys. The certificate and
// the CA can be replaced while the node runs; all other fields are immutable.
type Identity struct {
	// Cluster is the cluster's record as stored in the data directory when the node started. It
	// does not follow the replicated state.
	Cluster cairn.Cluster
	Node    cairn.NodeID
	Name    string
	// GossipKey encrypts gossip. ClusterKey derives secrets that every node must be able to
	// compute, such as access passwords. A witness has no ClusterKey.
	GossipKey  []byte
	ClusterKey []byte
	// Patience multiplies the timeouts with which nodes detect failures; 0 means 1. It is fixed
	// when the cluster is created, because all nodes must agree on when a lease expires.
	Patience int
	// Founder is the first administrator. It is set only on the node that created the cluster.
	Founder *cairn.User
	// Peers lists the members' addresses at the time of joining. The node looks for the leader
	// there until it has its own state.
	Peers []string
	// Pools lists the pools that the node had before it lost its data directory and rejoined.
	Pools []cairn.Pool
	// IsWitness is true if the node has joined as a witness.
	IsWitness bool

	credential  atomic.Pointer[tls.Certificate]
	authorities atomic.Pointer[trustedCAs]
	caFilesMu   sync.Mutex // guards the CA files
	keyring     atomic.Pointer[Keyring]
	keyringMu   sync.Mutex // guards the file of the keyring
	dataDir     string
	files       *secretFiles
}

// Credential returns the node's current certificate and key.
func (i *Identity) Credential() *tls.Certificate { return i.credential.Load() }

// Incarnation returns the generation number of the node's data directory. The number increases when
// the node moves to another address, or rejoins after losing its directory.
func (i *Identity) Incarnation() int64 {
	subject, _ := SubjectOf(i.Credential().Leaf) // verifyCredential has already validated the subject.
	return subject.Incarnation
}

// RenewAt returns the time at which a third of the certificate's lifetime has elapsed.
func (i *Identity) RenewAt() time.Time {
	certificate := i.credential.Load().Leaf
	return certificate.NotBefore.Add(certificate.NotAfter.Sub(certificate.NotBefore) / 3)
}

// Bundle holds a user's certificate, its key and the CA certificate, each as PEM.
type Bundle struct {
	User           string
	CertificatePEM []byte
	KeyPEM         []byte
	AuthorityPEM   []byte
}

// PEM returns the bundle as the content of one PEM file.
func (b Bundle) PEM() []byte {
	return append(append(append([]byte{}, b.CertificatePEM...), b.KeyPEM...), b.AuthorityPEM...)
}

// adminName is the user name of the first administrator.
const adminName = "admin"

// adminTTL is the lifetime of the first administrator's certificate. It is long because that user
// renews the certificates of all other users.
const adminTTL = 5 * 365 * 24 * time.Hour

// Bootstrap creates the identity of a new cluster's first node: the CA, the cluster's keys, and
// certificates for the node and the first administrator. It commits them to the data directory,
// from which LoadAdmin reads the administrator's certificate.
func Bootstrap(dataDir, nodeName, clusterName string, hosts []string, timeoutScale int, now time.Time) (*Identity, error) {
	if err := cairn.CheckName("node", nodeName); err != nil {
		return nil, err
	}
	if err := cairn.CheckName("cluster", clusterName); err != nil {
		return nil, err
	}
	staging, err := openStagingDir(dataDir, nil)
	if err != nil {
		return nil, err
	}
	i, err := newClusterIdentity(nodeName, clusterName, now)
	if err != nil {
		return nil, err
	}
	i.Patience = timeoutScale
	csr, key, err := NewRequest(hosts)
	if err != nil {
		return nil, err
	}
	der, err := i.Authority().SignNode(csr, i.Node, 0, now)
	if err != nil {
		return nil, err
	}
	admin, err := i.issueAdminCertificate(adminName, now)
	if err != nil {
		return nil, err
	}
	credential, err := i.verifyCredential(der, key)
	if err != nil {
		return nil, err
	}
	i.credential.Store(credential)
	if err := staging.writeSecret(fileAdmin, admin.PEM()); err != nil {
		return nil, err
	}
	return i, i.commitStagingDir(staging)
}

// newClusterIdentity generates the CA, keys and IDs of a new cluster, without a node certificate.
func newClusterIdentity(nodeName, clusterName string, now time.Time) (*Identity, error) {
	authority, err := NewAuthority(clusterName, now)
	if err != nil {
		return nil, err
	}
	keys := make([]byte, 2*KeyBytes)
	if _, err := rand.Read(keys); err != nil {
		return nil, fmt.Errorf("cluster keys: %w", err)
	}
	cluster, err := uuid.NewV7()
	if err != nil {
		return nil, fmt.Errorf("cluster id: %w", err)
	}
	node, err := uuid.NewV7()
	if err != nil {
		return nil, fmt.Errorf("node id: %w", err)
	}
	i := &Identity{
		Cluster: cairn.Cluster{
			ID: cairn.ClusterID(cluster.String()), Name: clusterName,
			CAFingerprint: authority.Fingerprint(), CreatedAt: now.UnixNano(),
		},
		Node: cairn.NodeID(node.String()), Name: nodeName,
		GossipKey: keys[:KeyBytes:KeyBytes], ClusterKey: keys[KeyBytes:],
	}
	i.authorities.Store(&trustedCAs{current: authority})
	return i, nil
}

// issueAdminCertificate issues an administrator's certificate and records the user in i.Founder.
func (i *Identity) issueAdminCertificate(name string, now time.Time) (Bundle, error) {
	csr, key, err := NewRequest(nil)
	if err != nil {
		return Bundle{}, err
	}
	serial, err := NewSecret()
	if err != nil {
		return Bundle{}, err
	}
	der, err := i.Authority().SignUser(csr, name, serial, adminTTL, now)
	if err != nil {
		return Bundle{}, err
	}
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		return Bundle{}, fmt.Errorf("certificate of %s: %w", name, err)
	}
	i.Founder = &cairn.User{
		Name: name, Role: cairn.UserAdmin, Serial: Serial(certificate),
		ExpiresAt: certificate.NotAfter.UnixNano(), CreatedAt: now.UnixNano(),
	}
	return Bundle{
		User: name, CertificatePEM: EncodeCertificate(der), KeyPEM: key,
		AuthorityPEM: EncodeCertificate(i.Authority().Certificate.Raw),
	}, nil
}

// Serial returns a certificate's serial number in hexadecimal, the form in which user records store
// it.
func Serial(certificate *x509.Certificate) string { return certificate.SerialNumber.Text(16) }

// verifyCredential checks that a certificate was issued to this node by a trusted CA and matches
// the key, and returns the pair.
func (i *Identity) verifyCredential(der, keyPEM []byte) (*tls.Certificate, error) {
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("node certificate: %w: %w", err, cairn.ErrCorrupt)
	}
	issuer := i.findIssuer(certificate)
	if issuer == nil {
		return nil, fmt.Errorf("node certificate: is not signed by the cluster's authority: %w", cairn.ErrCorrupt)
	}
	subject, err := SubjectOf(certificate)
	if err != nil {
		return nil, err
	}
	if node, err := subject.Member(); err != nil || node != i.Node {
		return nil, fmt.Errorf("node certificate: is for %s, want node/%s: %w", subject, i.Node, cairn.ErrCorrupt)
	}
	if err := i.checkKeysFitRole(subject, issuer); err != nil {
		return nil, err
	}
	key, err := parseKey(keyPEM)
	if err != nil {
		return nil, err
	}
	if !key.PublicKey.Equal(certificate.PublicKey) {
		return nil, fmt.Errorf("node certificate: does not match its key: %w", cairn.ErrCorrupt)
	}
	return &tls.Certificate{
		// Include the CA certificate for joining nodes, which know only its fingerprint.
		Certificate: [][]byte{der, issuer.Certificate.Raw},
		PrivateKey:  key,
		Leaf:        certificate,
	}, nil
}

// findIssuer returns the trusted CA that signed the certificate, or nil.
func (i *Identity) findIssuer(certificate *x509.Certificate) *Authority {
	for _, a := range i.authorities.Load().listCAs() {
		if certificate.CheckSignatureFrom(a.Certificate) == nil {
			return a
		}
	}
	return nil
}

// Renew replaces the node's certificate and key, first on disk and then in memory. Existing
// connections are unaffected.
func (i *Identity) Renew(der, keyPEM []byte) error {
	credential, err := i.verifyCredential(der, keyPEM)
	if err != nil {
		return err
	}
	if next := i.Successor(); next != nil && i.Issuer() == next && !bytes.Equal(credential.Certificate[1], next.Certificate.Raw) {
		// Reject a certificate from the old CA once this node has one from the new CA. The leader
		// is about to switch too, so a retry will succeed.
		return fmt.Errorf("node certificate: is signed by the CA that is being replaced: %w", cairn.ErrUnavailable)
	}
	if err := i.files.writeSecret(fileNode, credentialPEM(der, keyPEM)); err != nil {
		return err
	}
	i.credential.Store(credential)
	return nil
}

// credentialPEM encodes a certificate and its key as one file, so that one rename replaces both.
func credentialPEM(der, keyPEM []byte) []byte {
	return append(pem.EncodeToMemory(&pem.Block{Type: pemCertificate, Bytes: der}), keyPEM...)
}
