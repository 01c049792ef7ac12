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

// CA rotation has two steps, so that no node or user is locked out. Before a step is committed,
// every node stores what the step needs: first the new CA, then a node certificate signed by it.

// ReplaceAuthority starts a CA rotation. It creates a new CA that is trusted alongside the old one.
// It must run on the leader.
func (n *Node) ReplaceAuthority(ctx context.Context, meta fsm.Meta) error {
	n.life.authority.Lock()
	defer n.life.authority.Unlock()
	cluster, err := n.committedClusterRecord(ctx)
	if err != nil {
		return err
	}
	command := &fsm.ReplaceAuthority{Next: cluster.NextCA}
	if cluster.NextCA == "" {
		next, err := identity.NewSuccessor(cluster.Name, n.config.Now())
		if err != nil {
			return err
		}
		if command.Nodes, err = n.distributeCA(ctx, next, false); err != nil {
			return err
		}
		command.Next = next.Fingerprint()
	}
	return n.joinErrorAndRejection(n.Apply(ctx, meta, command))
}

// FinishAuthority completes a CA rotation and stops trusting the old CA. Unless force is set, it
// fails if a user without a certificate from the new CA would lose access.
func (n *Node) FinishAuthority(ctx context.Context, meta fsm.Meta, force bool) error {
	n.life.authority.Lock()
	defer n.life.authority.Unlock()
	cluster, err := n.committedClusterRecord(ctx)
	if err != nil {
		return err
	}
	command := &fsm.FinishAuthority{Force: force}
	for node := range n.View().Nodes() {
		command.Nodes = append(command.Nodes, node.ID)
	}
	// Validate the command before any node replaces its certificate.
	if tried := n.machine.DryRun(meta, command); tried.Err != nil || tried.Replayed {
		return tried.Err
	}
	next := n.identity.Successor()
	if next == nil || next.Fingerprint() != cluster.NextCA {
		return cairn.CauseLeaderLacksKey.Wrap(fmt.Errorf("CA: the leader %s does not have the key of the new one; transfer the leadership and try again: %w", n.identity.Name, cairn.ErrPrecondition),
			n.identity.Name)
	}
	if command.Nodes, err = n.distributeCA(ctx, next, true); err != nil {
		return err
	}
	return n.joinErrorAndRejection(n.Apply(ctx, meta, command))
}

// joinErrorAndRejection combines a proposal error with the state machine's rejection.
func (n *Node) joinErrorAndRejection(result fsm.Result, err error) error {
	return errors.Join(err, result.Err)
}

// committedClusterRecord returns the cluster's record in the replicated state, after all earlier
// proposals have been applied or discarded. It must run on the leader.
func (n *Node) committedClusterRecord(ctx context.Context) (*cairn.Cluster, error) {
	if !n.engine.Leading() {
		return nil, n.notLeaderError()
	}
	if err := n.engine.BeginTerm(ctx); err != nil {
		return nil, err
	}
	if cluster := n.View().Cluster(); cluster != nil {
		return cluster, nil
	}
	return nil, fmt.Errorf("cluster: is not initialised yet: %w", cairn.ErrUnavailable)
}

// distributeCA sends the new CA to every node that is not declared lost, and returns their IDs. It
// fails if any of them is unreachable. If adopt is set, each node also switches to a certificate
// from the new CA.
func (n *Node) distributeCA(ctx context.Context, next *identity.Authority, adopt bool) (nodes []cairn.NodeID, err error) {
	if err := n.View().CheckNodesCanRotateCA(); err != nil {
		return nil, err
	}
	// A node that has just died must not use up the deadline, or the caller never learns its name.
	ctx, cancel := context.WithTimeout(ctx, n.config.Timing.Call)
	defer cancel()
	certificate, key, err := next.EncodePEM()
	if err != nil {
		return nil, err
	}
	var storage, witnesses []cairn.NodeID
	for node := range n.View().Nodes() {
		switch {
		case node.Lost:
		case node.IsWitness:
			witnesses = append(witnesses, node.ID)
		default:
			storage = append(storage, node.ID)
		}
	}
	nodes = slices.Concat(storage, witnesses)
	request := &peerv1.TakeAuthorityRequest{CertificatePem: certificate, KeyPem: key, Adopt: adopt}
	// Check that all nodes are reachable before sending the CA's private key. Otherwise a failed
	// rotation would leave the key on some of the nodes.
	if err := n.forAllNodes(nodes, func(id cairn.NodeID) error { _, err := n.peers.readyConn(ctx, id); return err }); err != nil {
		return nil, err
	}
	if err := n.sendCA(ctx, storage, request); err != nil {
		return nil, err
	}
	// The witness comes last, because it requests its certificate from the leader's new issuer.
	return nodes, n.sendCA(ctx, witnesses, &peerv1.TakeAuthorityRequest{CertificatePem: certificate, Adopt: adopt})
}

func (n *Node) sendCA(ctx context.Context, nodes []cairn.NodeID, request *peerv1.TakeAuthorityRequest) error {
	return n.forAllNodes(nodes, func(id cairn.NodeID) error {
		if id == n.identity.Node {
			return n.installNextCA(ctx, request)
		}
		conn, err := n.peers.readyConn(ctx, id)
		if err != nil {
			return err
		}
		_, err = peerv1.NewPeerServiceClient(conn).TakeAuthority(ctx, request)
		return errorFromStatus(err)
	})
}

// forAllNodes calls do for all nodes concurrently and returns the first error in node order.
func (n *Node) forAllNodes(nodes []cairn.NodeID, do func(cairn.NodeID) error) error {
	failed := make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, id := range nodes {
		calls.Go(func() {
			if err := do(id); err != nil {
				failed[i] = cairn.CauseNodeAbsent.Wrap(fmt.Errorf("CA: every node has to take part, but node %s does not; start it, or remove it: %w", n.nodeName(id), err), n.nodeName(id))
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
	err := s.authorizeStorageNode(ctx)
	if err == nil {
		err = s.node.installNextCA(ctx, request)
	}
	if err != nil {
		return nil, errorToStatus(err)
	}
	return &peerv1.TakeAuthorityResponse{}, nil
}

// installNextCA stores and trusts the next CA. On request, it also switches this node to a
// certificate from that CA.
func (n *Node) installNextCA(ctx context.Context, request *peerv1.TakeAuthorityRequest) error {
	next, err := identity.ParseAuthority(request.GetCertificatePem(), request.GetKeyPem())
	if err != nil {
		return err
	}
	if cluster := n.View().Cluster(); cluster != nil && cluster.NextCA != "" && cluster.NextCA != next.Fingerprint() {
		// Reject a request from a former leader that was paused while a newer CA rotation started.
		return fmt.Errorf("CA: is being replaced by another one: %w", cairn.ErrExists)
	}
	if err := n.identity.TrustSuccessorCA(next); err != nil || !request.GetAdopt() {
		return err
	}
	if n.identity.IsWitness {
		return n.requestCertificateFrom(ctx, next)
	}
	return n.identity.RenewWithSuccessorCA(n.certificateHosts(), n.config.Now())
}

// watchCA keeps the node's trusted CAs in sync with the replicated state until the node stops.
func (n *Node) watchCA() {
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
		var retry <-chan time.Time
		if cluster := n.View().Cluster(); cluster != nil {
			if err := n.identity.CommitAuthority(cluster.CAFingerprint); err != nil {
				n.config.Logger.Error("CA: this node still trusts the old CA", "error", err)
				retry = time.After(renewRetry)
			}
		}
		select {
		case <-changed:
		case <-retry:
		case <-n.life.ctx.Done():
			return
		}
	}
}

// userCA returns the CA that signs user certificates. During a rotation, this is the new CA as soon
// as every node trusts it.
func (n *Node) userCA() *identity.Authority {
	next, cluster := n.identity.Successor(), n.View().Cluster()
	if next != nil && cluster != nil && next.Fingerprint() == cluster.NextCA {
		return next
	}
	return n.identity.Authority()
}

// Authorities returns the CA certificates with which clients verify nodes: the cluster's CA and,
// during a rotation, its successor.
func (n *Node) Authorities() []*x509.Certificate {
	current, newest := n.identity.Authority(), n.userCA()
	if current == newest {
		return []*x509.Certificate{current.Certificate}
	}
	return []*x509.Certificate{current.Certificate, newest.Certificate}
}

// SignAgain re-signs a user's certificate with the newest CA. A trusted CA must have issued the
// certificate. SignAgain must run on the leader.
func (n *Node) SignAgain(ctx context.Context, meta fsm.Meta, user string, certificate *x509.Certificate) ([]byte, error) {
	subject, err := identity.SubjectOf(certificate)
	if err == nil {
		_, err = certificate.Verify(x509.VerifyOptions{Roots: n.identity.Roots(), CurrentTime: n.config.Now(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	}
	if err != nil || subject != (identity.Subject{Kind: identity.SubjectUser, Name: user}) {
		return nil, fmt.Errorf("certificate: does not belong to user %s: %w", user, cairn.ErrInvalid)
	}
	authority := n.userCA()
	der, err := authority.SignAgain(certificate)
	if err != nil {
		return nil, err
	}
	err = n.joinErrorAndRejection(n.Apply(ctx, meta, &fsm.RefreshUser{Name: user, Serial: identity.Serial(certificate), Authority: authority.Fingerprint()}))
	return identity.EncodeCertificate(der), err
}
