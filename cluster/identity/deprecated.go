package identity

import (
	"crypto/tls"
	"time"

	"github.com/cairn-storage/cairn"
)

// Deprecated: Use [Bootstrap].
func Found(dataDir, nodeName, clusterName string, hosts []string, timeoutScale int, now time.Time) (*Identity, error) {
	return Bootstrap(dataDir, nodeName, clusterName, hosts, timeoutScale, now)
}

// Deprecated: Use [Restore].
func Remake(node *cairn.Node, incarnation int64, g Grant, hosts []string, now time.Time) (*Restored, error) {
	return Restore(node, incarnation, g, hosts, now)
}

// Deprecated: Use [Restored].
type Remade = Restored

// Deprecated: Use [Identity.CommitAuthority].
func (i *Identity) Settle(fingerprint string) error { return i.CommitAuthority(fingerprint) }

// Deprecated: Use [Identity.WithClientCAs].
func (i *Identity) Trusting(config *tls.Config) *tls.Config { return i.WithClientCAs(config) }

// Deprecated: Use [Identity.TrustSuccessorCA].
func (i *Identity) Prepare(next *Authority) error { return i.TrustSuccessorCA(next) }

// Deprecated: Use [Identity.RenewWithSuccessorCA].
func (i *Identity) Adopt(hosts []string, now time.Time) error {
	return i.RenewWithSuccessorCA(hosts, now)
}
