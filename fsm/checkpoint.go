package fsm

// Checkpoint detects state divergence between nodes. Every node records its own digest after this
// log entry (the whole entry, if it is a bundle). It also compares the digest that it recorded at
// PrevIndex with PrevDigest, which is the leader's. A leader's first checkpoint has PrevIndex 0.
type Checkpoint struct {
	PrevIndex  uint64
	PrevDigest uint64
}

func (*Checkpoint) opCode() Op                { return OpCheckpoint }
func (*Checkpoint) idempotencyTarget() string { return "cluster" }

func (*Checkpoint) apply(tx *Tx) (string, error) {
	tx.expireTasks(maxExpiredPerCheckpoint)
	return "", nil
}

// checkpointsKept is the number of its own checkpoint digests that a node retains.
const checkpointsKept = 16

// checkpoints holds this node's digests at recent checkpoints. It is not replicated, because it
// must differ between nodes whose states differ.
type checkpoints struct {
	recent     []checkpoint // recent checkpoints, oldest first
	divergedAt uint64
}

type checkpoint struct{ index, digest uint64 }

// detectDivergence compares c with the recorded digests, and reports whether it found the first
// mismatch.
func (p *checkpoints) detectDivergence(c *Checkpoint) bool {
	for _, old := range p.recent {
		if old.index == c.PrevIndex && old.digest != c.PrevDigest && p.divergedAt == 0 {
			p.divergedAt = c.PrevIndex
			return true
		}
	}
	return false
}

// recordDigest records the digest of the state after the log entry at index.
func (p *checkpoints) recordDigest(index, digest uint64) {
	p.recent = append(p.recent, checkpoint{index, digest})
	if len(p.recent) > checkpointsKept {
		p.recent = p.recent[1:]
	}
}

// LastCheckpoint returns the log index of the newest applied checkpoint and this machine's digest
// at that index. A leader puts both into its next checkpoint. They are 0 if the machine has applied
// no checkpoint since it was created or restored.
func (m *Machine) LastCheckpoint() (index, digest uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := len(m.checkpoints.recent); n > 0 {
		return m.checkpoints.recent[n-1].index, m.checkpoints.recent[n-1].digest
	}
	return 0, 0
}
