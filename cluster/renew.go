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
	// validityInterval is how long an invalid certificate outlasts a correction of the clock.
	validityInterval = 5 * time.Second
)

// runCertRenewal renews this node's certificate after a third of its lifetime, or when the node's
// hosts change. It checks at startup, daily and after SetHosts. It polls for a certificate that is
// out of date, because the wall clock can jump at any time.
func (n *Node) runCertRenewal() {
	if n.identity.IsWitness { // Its certificate names no host, and lasts as long as the CA.
		return
	}
	next, poll := time.NewTimer(0), time.NewTicker(validityInterval)
	defer next.Stop()
	defer poll.Stop()
	for {
		select {
		case <-next.C:
		case <-poll.C:
			if !n.isCertificateOutOfDate(n.config.Now()) {
				continue
			}
		case <-n.life.hostsChanged:
		case <-n.life.ctx.Done():
			return
		}
		next.Reset(renewInterval)
		if now := n.config.Now(); now.Before(n.identity.RenewAt()) && !n.isCertificateOutOfDate(now) &&
			sameHosts(identity.Hosts(n.identity.Credential().Leaf), n.certificateHosts()) {
			continue
		}
		err := n.renewCertificate(n.life.ctx)
		if n.config.Renewed != nil {
			n.config.Renewed(err)
		}
		if err != nil {
			n.config.Logger.Warn("certificate: renewal failed", "until", n.identity.Credential().Leaf.NotAfter, "error", err)
			next.Reset(renewRetry)
		}
	}
}

// isCertificateOutOfDate reports whether the certificate has expired, or was issued by a clock that
// was ahead. Before the CA is valid, no other certificate would be accepted either.
func (n *Node) isCertificateOutOfDate(now time.Time) bool {
	leaf := n.identity.Credential().Leaf
	return now.After(leaf.NotAfter) || now.Before(leaf.NotBefore) && now.After(n.identity.Issuer().Certificate.NotBefore)
}

// SetHosts sets the DNS names and IP addresses of this machine. The node then renews its
// certificate to match.
func (n *Node) SetHosts(hosts []string) {
	n.life.hosts.Store(&hosts)
	select {
	case n.life.hostsChanged <- struct{}{}:
	default: // A check is already pending.
	}
}

// certificateHosts returns the hosts for the next certificate: the configured ones, or else those
// of the current certificate.
func (n *Node) certificateHosts() []string {
	if hosts := n.life.hosts.Load(); hosts != nil && len(*hosts) > 0 {
		return *hosts
	}
	return identity.Hosts(n.identity.Credential().Leaf)
}

// sameHosts reports whether two lists name the same hosts, ignoring order, duplicates and IP
// address notation.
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

// renewCertificate asks the leader to sign a new key for the node's hosts. If the certificate is
// out of date, no leader would accept the connection, so the node signs the new one itself.
// Otherwise a cluster that was powered off that long could never elect a leader again.
func (n *Node) renewCertificate(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, n.config.Timing.Call)
	defer cancel()
	csr, keyPEM, err := identity.NewRequest(n.certificateHosts())
	if err != nil {
		return err
	}
	if now := n.config.Now(); n.isCertificateOutOfDate(now) {
		der, err := n.identity.Issuer().SignNode(csr, n.identity.Node, n.identity.Incarnation(), now)
		if err != nil {
			return err
		}
		return n.identity.Renew(der, keyPEM)
	}
	var der []byte
	err = n.callLeaderWithRetry(ctx, func(leader cairn.NodeID) (err error) {
		if leader == n.identity.Node {
			der, err = n.identity.Issuer().SignNode(csr, leader, n.identity.Incarnation(), n.config.Now())
			return err
		}
		conn, err := n.peers.readyConn(ctx, leader)
		if err != nil {
			return err
		}
		response, err := peerv1.NewPeerServiceClient(conn).RenewCertificate(ctx, &peerv1.RenewCertificateRequest{CertificateRequest: csr})
		der = response.GetCertificate()
		return errorFromStatus(err)
	})
	if err != nil {
		return err
	}
	return n.identity.Renew(der, keyPEM)
}

func wallClock() time.Time { return time.Now() }

func keepaliveParams(idle time.Duration) keepalive.ServerParameters {
	return keepalive.ServerParameters{MaxConnectionIdle: idle, MaxConnectionAge: idle}
}
