package cluster

import (
	"errors"

	"github.com/cairn-storage/cairn/cluster/identity"
)

// Identity holds a node's name, certificate and keys; see package identity.
type Identity = identity.Identity

// Token is a join token; see package identity.
type Token = identity.Token

// InitConfig describes the cluster that Init creates.
type InitConfig struct {
	DataDir     string
	NodeName    string
	ClusterName string
	Hosts       []string // names and addresses of this machine, for its certificate
	// Patience multiplies the timeouts with which nodes detect failures. It is fixed for the
	// lifetime of the cluster. 0 means 1.
	Patience int
}

// Init prepares the data directory of the first node of a new cluster. It is atomic with respect to
// crashes. It returns cairn.ErrExists if the directory already belongs to a node.
func Init(c InitConfig) (*Identity, error) {
	return identity.Bootstrap(c.DataDir, c.NodeName, c.ClusterName, c.Hosts, c.Patience, wallClock())
}

// LoadIdentity reads the identity in a data directory. It returns cairn.ErrNotFound if there is
// none, and identity.ErrLocked if the directory is locked.
func LoadIdentity(dataDir string) (*Identity, error) { return OpenIdentity(dataDir, nil) }

// DescribeIdentity is LoadIdentity for callers that need no key. For a locked directory, the result
// has only its exported fields other than the keys, and its methods must not be called.
func DescribeIdentity(dataDir string) (*Identity, error) {
	id, err := LoadIdentity(dataDir)
	if errors.Is(err, identity.ErrLocked) {
		return id, nil
	}
	return id, err
}

// OpenIdentity is LoadIdentity for a data directory that may be locked.
func OpenIdentity(dataDir string, key identity.Key) (*Identity, error) {
	id, err := identity.Open(dataDir, key)
	// Include the node's name in the recovery advice if the name was readable.
	if err != nil && id != nil {
		return id, addRecoveryAdvice(err, dataDir, id.Name)
	}
	return id, addRecoveryAdvice(err, dataDir, "NAME")
}

// ParseToken decodes a join token returned by CreateToken.
func ParseToken(text string) (Token, error) { return identity.ParseToken(text) }
