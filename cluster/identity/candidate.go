package identity

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Candidate is a machine that is about to join. It stores its key before it sends the token's
// secret, so that a retry after a crash uses the same key and gets the same response.
type Candidate struct {
	Token   Token
	Request []byte // certificate request in DER form

	keyPEM  []byte
	staging *stagingDir
}

// joinRecord is the content of join.json.
type joinRecord struct {
	Token  cairn.TokenID
	KeyPEM []byte
}

// NewCandidate prepares an unused data directory for joining, or resumes an earlier attempt with
// the same token.
func NewCandidate(dataDir string, token Token, hosts []string) (*Candidate, error) {
	return NewLockedCandidate(dataDir, token, hosts, nil)
}

// NewLockedCandidate is NewCandidate for a machine whose unlock command has printed secret. The
// machine stores no plain key until it knows that the cluster is not locked.
func NewLockedCandidate(dataDir string, token Token, hosts []string, secret []byte) (*Candidate, error) {
	staging, err := openStagingDir(dataDir, secret)
	if err != nil {
		return nil, err
	}
	c := &Candidate{Token: token, staging: staging}
	if c.keyPEM, err = staging.loadOrCreateKey(token.ID); err != nil {
		return nil, err
	}
	// failpoint: key-kept
	if c.Request, err = RequestFor(c.keyPEM, hosts); err != nil {
		return nil, err
	}
	return c, nil
}

// loadOrCreateKey returns the key of an earlier attempt with this token, or creates and stores a
// new key.
func (s *stagingDir) loadOrCreateKey(token cairn.TokenID) ([]byte, error) {
	data, err := s.readSecret(fileJoin)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("identity: %w", err)
	}
	if err == nil {
		var earlier joinRecord
		if err := json.Unmarshal(data, &earlier); err != nil {
			return nil, fmt.Errorf("%s: %w: %w", s.path(fileJoin), err, cairn.ErrCorrupt)
		}
		if earlier.Token == token {
			return earlier.KeyPEM, nil
		}
	}
	_, keyPEM, err := NewRequest(nil)
	if err != nil {
		return nil, err
	}
	if data, err = json.Marshal(joinRecord{Token: token, KeyPEM: keyPEM}); err != nil {
		return nil, fmt.Errorf("identity: %w", err)
	}
	return keyPEM, s.overwriteSecret(fileJoin, data)
}

// Discard erases the key of a machine that the cluster has rejected before it consumed the token.
func (c *Candidate) Discard() error { return eraseFile(c.staging.path(fileJoin)) }

// matchClusterLock locks the directory if and only if the cluster is locked.
func (c *Candidate) matchClusterLock(recovery cairn.RecoveryKey) error {
	s := c.staging
	if recovery != (cairn.RecoveryKey{}) {
		return s.addRecovery(recovery)
	}
	if !s.isLocked() {
		return nil
	}
	// A retry needs the key, because the token is consumed.
	data, err := s.readSecret(fileJoin)
	if err == nil {
		err = replaceFile(s.dir, fileJoin, data)
	}
	if err != nil {
		return err
	}
	return s.dropLock()
}

// Grant holds the certificate, keys and settings that the cluster sends to a joining node over the
// verified connection.
type Grant struct {
	Cluster       cairn.Cluster
	Certificate   []byte // the node's certificate in DER form
	AuthorityPEM  []byte // CA certificates as returned by EncodeAuthorities
	SignerPEM     []byte
	GossipKey     []byte
	ClusterKey    []byte
	Patience      int
	PeerAddresses []string
	Pools         []cairn.Pool // pools that a rejoining node had before
	IsWitness     bool         // SignerPEM and ClusterKey are then empty
	Keyring       Keyring      // only from a backup; a node that joins fetches the keys later
	// Recovery is the zero value unless the cluster is locked.
	Recovery cairn.RecoveryKey
}

// parseCAs parses the CAs that the cluster sent to the joining node.
func (g *Grant) parseCAs() (*trustedCAs, error) {
	known, err := parseAuthorities(g.AuthorityPEM, g.SignerPEM)
	if err != nil {
		return nil, err
	}
	return selectTrustedCAs(known, g.Cluster.CAFingerprint)
}

// Accept completes a join. It checks the cluster's response g against the join token, and commits
// the node's identity to the data directory.
func (c *Candidate) Accept(g Grant) (*Identity, error) {
	trusted, err := g.parseCAs()
	if err != nil {
		return nil, err
	}
	pinned := func(a *Authority) bool { return a.Fingerprint() == c.Token.Fingerprint }
	if !slices.ContainsFunc(trusted.listCAs(), pinned) || g.Cluster.ID != c.Token.Cluster {
		return nil, fmt.Errorf("join: the response is from a different cluster than the token: %w", cairn.ErrUnauthenticated)
	}
	if len(g.GossipKey) != KeyBytes || len(g.ClusterKey) != KeyBytes && !g.IsWitness {
		return nil, fmt.Errorf("join: the keys in the response have the wrong length: %w", cairn.ErrCorrupt)
	}
	i := &Identity{
		Cluster: g.Cluster, Node: c.Token.Node, Name: c.Token.Name,
		GossipKey: g.GossipKey, ClusterKey: g.ClusterKey, Patience: g.Patience, Peers: g.PeerAddresses, Pools: g.Pools,
		IsWitness: g.IsWitness,
	}
	i.authorities.Store(trusted)
	credential, err := i.verifyCredential(g.Certificate, c.keyPEM)
	if err != nil {
		return nil, err
	}
	i.credential.Store(credential)
	if err := c.matchClusterLock(g.Recovery); err != nil {
		return nil, err
	}
	// failpoint: accepted
	return i, i.commitStagingDir(c.staging)
}
