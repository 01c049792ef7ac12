package calls

import (
	"fmt"
	"sync"

	"github.com/cairn-storage/cairn"
)

// Claims tracks which snapshots are being read, and prevents their removal. Sends and clones need
// this because they read a snapshot without holding the replica's lock. The zero value is ready to
// use.
type Claims struct {
	mu     sync.Mutex
	counts map[string]int // number of readers by snapshot, or -1 during removal
}

// Read takes a shared claim on all of the snapshots until release is called. If one is being
// removed, it claims none and returns cairn.ErrInUse.
func (c *Claims) Read(names ...string) (release func(), err error) {
	return c.claimSnapshots(1, names...)
}

// Remove takes an exclusive claim on a snapshot until release is called, so that the caller can
// remove it. It returns cairn.ErrInUse if the snapshot is already claimed.
func (c *Claims) Remove(name string) (release func(), err error) { return c.claimSnapshots(-1, name) }

// Check returns cairn.ErrInUse if the snapshot is claimed.
func (c *Claims) Check(name string) error {
	_, err := c.claimSnapshots(0, name)
	return err
}

// claimSnapshots claims the named snapshots until release is called. n is 1 for a shared claim to
// read, -1 for an exclusive claim to remove, or 0 to only check for conflicts.
func (c *Claims) claimSnapshots(n int, names ...string) (release func(), err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range names {
		switch count := c.counts[name]; {
		case count < 0:
			return nil, fmt.Errorf("snapshot %s: is being removed: %w", name, cairn.ErrInUse)
		case count > 0 && n <= 0:
			return nil, fmt.Errorf("snapshot %s: is being sent, is the base of a send, or is being cloned: %w", name, cairn.ErrInUse)
		}
	}
	c.addToClaimCounts(n, names)
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.addToClaimCounts(-n, names)
	}, nil
}

func (c *Claims) addToClaimCounts(n int, names []string) {
	if c.counts == nil {
		c.counts = make(map[string]int)
	}
	for _, name := range names {
		if c.counts[name] += n; c.counts[name] == 0 {
			delete(c.counts, name)
		}
	}
}
