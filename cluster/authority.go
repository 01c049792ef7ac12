package cluster

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// The cluster's authority is replaced in two steps, so that nobody is locked out. All nodes have what a step needs before it is committed: first the new
// authority, and then certificates that it has signed.

// ReplaceAuthority makes a new authority whose certificates count from then on, beside those of the old one. It runs at the leader.
func (n *Node) ReplaceAuthority(ctx context.Context, meta fsm.Meta) error {
	n.life.authority.Lock()
	defer n.life.authority.Unlock()
	cluster, err := n.decided(ctx)
	if err != nil {
		return err
	}
	command := &fsm.ReplaceAuthority{Next: cluster.NextCA}
	if cluster.NextCA == "" {
		next, err := identity.NewSuccessor(cluster.Name, n.config.Now())
		if err != nil {
			return err
		}
		if command.Nodes, err = n.handOut(ctx, next, false); err != nil {
			return err
		}
		command.Next = next.Fingerprint()
	}
	return n.agreed(n.Apply(ctx, meta, command))
}

// FinishAuthority makes the new authority the cluster's. Users without a certificate of it lose access, but only by force.
func (n *Node) FinishAuthority(ctx context.Context, meta fsm.Meta, force bool) error {
	n.life.authority.Lock()
	defer n.life.authority.Unlock()
	cluster, err := n.decided(ctx)
	if err != nil {
		return err
	}
	command := &fsm.FinishAuthority{Force: force}
	for node := range n.View().Nodes() {
		command.Nodes = append(command.Nodes, node.ID)
	}
	// What would be refused is refused before nodes change their certificates.
	if tried := n.machine.DryRun(meta, command); tried.Err != nil || tried.Replayed {
		return tried.Err
	}
	next := n.identity.Successor()
	if next == nil || next.Fingerprint() != cluster.NextCA {
		return cairn.CauseLeaderLacksKey.Wrap(fmt.Errorf("CA: the leader %s does not have the key of the new one; transfer the leadership and try again: %w", n.identity.Name, cairn.ErrPrecondition),
			n.identity.Name)
	}
	if command.Nodes, err = n.handOut(ctx, next, true); err != nil {
		return err
	}
	return n.agreed(n.Apply(ctx, meta, command))
}

func (n *Node) agreed(result fsm.Result, err error) error {
	return errors.Join(err, result.Err)
}

// decided returns the cluster's row when nothing that was proposed before can change it any more.
func (n *Node) decided(ctx context.Context) (*cairn.Cluster, error) {
	if !n.engine.Leading() {
		return nil, n.notLeader()
	}
	if err := n.engine.Begin(ctx); err != nil {
		return nil, err
	}
	if cluster := n.View().Cluster(); cluster != nil {
		return cluster, nil
	}
	return nil, fmt.Errorf("cluster: is not initialised yet: %w", cairn.ErrUnavailable)
}

// handOut gives the authority to every node that may still come back with its data directory, and returns them. One that takes no part is an error.
func (n *Node) handOut(ctx context.Context, next *identity.Authority, adopt bool) (nodes []cairn.NodeID, err error) {
	ctx, cancel := bounded(ctx, n.config.Timing.Call)
	defer cancel()
	certificate, key, err := next.EncodePEM()
	if err != nil {
		return nil, err
	}
	for node := range n.View().Nodes() {
		if !node.Lost {
			nodes = append(nodes, node.ID)
		}
	}
	request := &peerv1.TakeAuthorityRequest{CertificatePem: certificate, KeyPem: key, Adopt: adopt}
	// A key that only some nodes have is of no use, and known to them.
	if err := n.toAll(nodes, func(id cairn.NodeID) error { _, err := n.peers.ready(ctx, id); return err }); err != nil {
		return nil, err
	}
	return nodes, n.toAll(nodes, func(id cairn.NodeID) error {
		if id == n.identity.Node {
			return n.takeAuthority(request)
		}
		conn, err := n.peers.ready(ctx, id)
		if err != nil {
			return err
		}
		_, err = peerv1.NewPeerServiceClient(conn).TakeAuthority(ctx, request)
		return fromStatus(err)
	})
}

// toAll does something with all nodes at once.
func (n *Node) toAll(nodes []cairn.NodeID, do func(cairn.NodeID) error) error {
	failed := make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, id := range nodes {
		calls.Go(func() {
			if err := do(id); err != nil {
				failed[i] = cairn.CauseNodeAbsent.Wrap(fmt.Errorf("CA: every node has to take part, but node %s does not; start it, or remove it: %w", n.nameOf(id), err), n.nameOf(id))
			}
		})
	}
	calls.Wait()
	if at := slices.IndexFunc(failed, func(err error) bool { return err != nil }); at >= 0 {
		return failed[at]
	}
	return nil
}

// TakeAuthority implements peerv1.PeerServiceServer.
func (s *peerServer) TakeAuthority(ctx context.Context, request *peerv1.TakeAuthorityRequest) (*peerv1.TakeAuthorityResponse, error) {
	_, err := s.member(ctx)
	if err == nil {
		err = s.node.takeAuthority(request)
	}
	if err != nil {
		return nil, toStatus(err)
	}
	return &peerv1.TakeAuthorityResponse{}, nil
}

func (n *Node) takeAuthority(request *peerv1.TakeAuthorityRequest) error {
	next, err := identity.ParseAuthority(request.GetCertificatePem(), request.GetKeyPem())
	if err != nil {
		return err
	}
	if cluster := n.View().Cluster(); cluster != nil && cluster.NextCA != "" && cluster.NextCA != next.Fingerprint() {
		return fmt.Errorf("CA: is being replaced by another one: %w", cairn.ErrExists) // the caller led when it began, and was paused
	}
	if err := n.identity.Prepare(next); err != nil || !request.GetAdopt() {
		return err
	}
	return n.identity.Adopt(n.hosts(), n.config.Now())
}

// followAuthority has the node trust whom the cluster trusts.
func (n *Node) followAuthority() {
	changed := make(chan struct{}, 1)
	defer n.machine.Subscribe(func(changes []fsm.Change) {
		if changes == nil || slices.ContainsFunc(changes, func(c fsm.Change) bool { return c.Table == fsm.TableCluster }) {
			select {
			case changed <- struct{}{}:
			default:
			}
		}
	})()
	for {
		var again <-chan time.Time
		if cluster := n.View().Cluster(); cluster != nil {
			if err := n.identity.Settle(cluster.CAFingerprint); err != nil {
				n.config.Logger.Error("CA: the old one still counts on this node", "error", err)
				again = time.After(renewRetry)
			}
		}
		select {
		case <-changed:
		case <-again:
		case <-n.life.ctx.Done():
			return
		}
	}
}

// signer is the authority for users' certificates: the one that is replacing the cluster's, as soon as every node trusts it.
func (n *Node) signer() *identity.Authority {
	next, cluster := n.identity.Successor(), n.View().Cluster()
	if next != nil && cluster != nil && next.Fingerprint() == cluster.NextCA {
		return next
	}
	return n.identity.Authority()
}

// Authorities are the certificates by which clients know the nodes: that of the cluster's authority, and of the one that is replacing it.
func (n *Node) Authorities() []*x509.Certificate {
	current, newest := n.identity.Authority(), n.signer()
	if current == newest {
		return []*x509.Certificate{current.Certificate}
	}
	return []*x509.Certificate{current.Certificate, newest.Certificate}
}

// SignAgain has the newest authority sign a user's certificate that one of the cluster's has signed. It runs at the leader.
func (n *Node) SignAgain(ctx context.Context, meta fsm.Meta, user string, certificate *x509.Certificate) ([]byte, error) {
	subject, err := identity.SubjectOf(certificate)
	if err == nil {
		_, err = certificate.Verify(x509.VerifyOptions{Roots: n.identity.Roots(), CurrentTime: n.config.Now(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	}
	if err != nil || subject != (identity.Subject{Kind: identity.SubjectUser, Name: user}) {
		return nil, fmt.Errorf("certificate: is not that of user %s: %w", user, cairn.ErrInvalid)
	}
	authority := n.signer()
	der, err := authority.SignAgain(certificate)
	if err != nil {
		return nil, err
	}
	err = n.agreed(n.Apply(ctx, meta, &fsm.RefreshUser{Name: user, Serial: identity.Serial(certificate), Authority: authority.Fingerprint()}))
	return identity.EncodeCertificate(der), err
}
