package console

import (
	"fmt"
	"sync"

	"github.com/cairn-storage/cairn"
)

// Limits on the browser pages that receive live updates from one node. Each page costs memory,
// because the node keeps a hash of every table row sent to it.
const (
	maxPages        = 256
	maxPagesPerUser = 64
)

// openPages counts the pages that receive live updates. The zero value is ready to use.
type openPages struct {
	mu     sync.Mutex
	total  int
	byUser map[string]int
}

func (p *openPages) reservePageSlot(user string) (release func(), err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.total >= maxPages || p.byUser[user] >= maxPagesPerUser {
		return nil, fmt.Errorf("page: a node updates at most %d pages, and %d for one user; close some: %w", maxPages, maxPagesPerUser, cairn.ErrBusy)
	}
	if p.byUser == nil {
		p.byUser = make(map[string]int)
	}
	p.total++
	p.byUser[user]++
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.total--
		if p.byUser[user]--; p.byUser[user] == 0 {
			delete(p.byUser, user)
		}
	}, nil
}
