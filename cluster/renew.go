package cluster

import (
	"context"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc/keepalive"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

const (
	renewInterval = 24 * time.Hour
	renewRetry    = 10 * time.Second
)

// renew replaces this node's certificate when a third of its time is used, or when it is for other hosts than the node has: it looks when
// the node starts, daily, and when it is told of other hosts.
func (n *Node) renew() {
	next := time.Duration(0)
	for {
		select {
		case <-time.After(next):
		case <-n.life.renamed:
		case <-n.life.ctx.Done():
			return
		}
		next = renewInterval
		if n.config.Now().Before(n.identity.RenewAt()) && sameHosts(identity.Hosts(n.identity.Credential().Leaf), n.hosts()) {
			continue
		}
		err := n.renewNow(n.life.ctx)
		if n.config.Renewed != nil {
			n.config.Renewed(err)
		}
		if err != nil {
			n.config.Logger.Warn("certificate: renew", "until", n.identity.Credential().Leaf.NotAfter, "error", err)
			next = renewRetry
		}
	}
}

// SetHosts says by which names and addresses the machine is reached from now on. Its certificate follows.
func (n *Node) SetHosts(hosts []string) {
	n.life.hosts.Store(&hosts)
	select {
	case n.life.renamed <- struct{}{}:
	default: // it is about to look
	}
}

// hosts are what the certificate is to be made for; those that it has if nobody says otherwise.
func (n *Node) hosts() []string {
	if hosts := n.life.hosts.Load(); hosts != nil && len(*hosts) > 0 {
		return *hosts
	}
	return identity.Hosts(n.identity.Credential().Leaf)
}

// sameHosts reports whether two lists name the same hosts, however addresses are written.
func sameHosts(a, b []string) bool {
	set := func(hosts []string) []string {
		var texts []string
		for _, host := range hosts {
			if ip := net.ParseIP(host); ip != nil {
				host = ip.String()
			}
			texts = append(texts, host)
		}
		slices.Sort(texts)
		return slices.Compact(texts)
	}
	return slices.Equal(set(a), set(b))
}

// renewNow asks the leader to sign a new key for the node's hosts. With a certificate that has expired no leader answers: then the node signs for
// itself. Otherwise a cluster that was switched off for that long would have no leader ever again.
func (n *Node) renewNow(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, n.config.Timing.Call)
	defer cancel()
	csr, keyPEM, err := identity.NewRequest(n.hosts())
	if err != nil {
		return err
	}
	if now := n.config.Now(); now.After(n.identity.Credential().Leaf.NotAfter) {
		der, err := n.identity.Issuer().SignNode(csr, n.identity.Node, n.identity.Incarnation(), now)
		if err != nil {
			return err
		}
		return n.identity.Renew(der, keyPEM)
	}
	var der []byte
	err = n.atLeader(ctx, func(leader cairn.NodeID) (err error) {
		if leader == n.identity.Node {
			der, err = n.identity.Issuer().SignNode(csr, leader, n.identity.Incarnation(), n.config.Now())
			return err
		}
		conn, err := n.peers.ready(ctx, leader)
		if err != nil {
			return err
		}
		answer, err := peerv1.NewPeerServiceClient(conn).RenewCertificate(ctx, &peerv1.RenewCertificateRequest{CertificateRequest: csr})
		der = answer.GetCertificate()
		return fromStatus(err)
	})
	if err != nil {
		return err
	}
	return n.identity.Renew(der, keyPEM)
}

func wallClock() time.Time { return time.Now() }

func keepaliveFor(idle time.Duration) keepalive.ServerParameters {
	return keepalive.ServerParameters{MaxConnectionIdle: idle, MaxConnectionAge: idle}
}
