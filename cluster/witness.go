package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/consensus"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
)

func memberSubject(id cairn.NodeID, isWitness bool) identity.Subject {
	if isWitness {
		return identity.Subject{Kind: identity.SubjectWitness, Name: string(id)}
	}
	return identity.Subject{Kind: identity.SubjectNode, Name: string(id)}
}

// shortenLog limits the memory of a witness, because the log's database is mapped.
func shortenLog(t *consensus.Timing) {
	t.SnapshotEvery, t.TrailingLogs, t.SnapshotCheck = min(t.SnapshotEvery, 2048), min(t.TrailingLogs, 1024), min(t.SnapshotCheck, 10*time.Second)
}

// signMember issues the certificate of a storage node or a witness.
func (n *Node) signMember(csr []byte, subject identity.Subject) ([]byte, error) {
	if subject.Kind == identity.SubjectWitness {
		return n.identity.Issuer().SignWitness(csr, cairn.NodeID(subject.Name), subject.Incarnation)
	}
	return n.identity.Issuer().SignNode(csr, cairn.NodeID(subject.Name), subject.Incarnation, n.config.Now())
}

// requestCertificateFrom gives a witness a new key, with a certificate that the leader signs with
// the next CA.
func (n *Node) requestCertificateFrom(ctx context.Context, next *identity.Authority) error {
	if err := n.renewCertificate(ctx); err != nil {
		return err
	}
	if n.identity.Issuer().Fingerprint() != next.Fingerprint() {
		return fmt.Errorf("certificate: the leader still signs with the old CA; try again: %w", cairn.ErrUnavailable)
	}
	return nil
}

// loadStorageIdentity is OpenIdentity for the commands that need the cluster's keys.
func loadStorageIdentity(dataDir string, key identity.Key) (*Identity, error) {
	id, err := OpenIdentity(dataDir, key)
	if err == nil && id.IsWitness {
		return nil, fmt.Errorf("node %s: is a witness, and has no keys; run this command on a storage node: %w", id.Name, cairn.ErrPrecondition)
	}
	return id, err
}

// isWitnessCommand reports whether a witness may send the command about itself.
func isWitnessCommand(command fsm.Command) bool {
	switch command.(type) {
	case *fsm.RegisterNode, *fsm.RegisterPools, *fsm.ReportDuplicate, *fsm.ReportStopping, *fsm.ReportLoops, *fsm.ReportLocked:
		return true
	}
	return false
}

// checkWitnessCanJoin rejects a witness that could not replace the former one now, before its token
// is consumed.
func (n *Node) checkWitnessCanJoin(ctx context.Context, c *fsm.ConsumeJoinToken) error {
	t, token := n.term.Load(), n.View().Token(c.ID)
	if !c.IsWitness || t == nil || token == nil {
		return nil
	}
	return t.confirmWitnessCanLeave(ctx, token.Node)
}

// prepareForWitness precedes the registration of a witness, which removes a former one. The caller
// calls release afterwards.
func (t *term) prepareForWitness(ctx context.Context, id cairn.NodeID) (release func(), err error) {
	if !t.removal.TryLock() {
		return nil, fmt.Errorf("witness: a node is being removed; try again: %w", cairn.ErrUnavailable)
	}
	if err := t.confirmWitnessCanLeave(ctx, id); err != nil {
		t.removal.Unlock()
		return nil, fmt.Errorf("witness: %v: %w", err, cairn.ErrUnavailable) // The new witness keeps trying.
	}
	return t.removal.Unlock, nil
}

// confirmWitnessCanLeave returns an error if the quorum depends on a witness other than successor.
func (t *term) confirmWitnessCanLeave(ctx context.Context, successor cairn.NodeID) error {
	if former := t.node.View().Witness(); former != nil && former.ID != successor {
		return t.confirmQuorumWithout(ctx, former.ID)
	}
	return nil
}
