package sandbox

import (
	"context"
	"errors"
	"time"

	"github.com/cairn-storage/cairn"
)

const warningInterval = 2 * time.Second

// loopWarning is why a loop of the child fails.
type loopWarning struct {
	ID      cairn.LoopID
	Message string
}

func (c *child) newReplicaWarner(loop cairn.Loop) func(cairn.ReplicaID, error) {
	return func(id cairn.ReplicaID, warning error) {
		c.warn(cairn.LoopID{Loop: loop, Instance: string(id)}, warning)
	}
}

func (c *child) warn(id cairn.LoopID, warning error) {
	if warning == nil {
		c.warnings.Delete(id)
	} else {
		c.warnings.Store(id, warning.Error())
	}
}

func (c *child) listWarnings(context.Context, struct{}) (all []loopWarning, _ error) {
	for id, warning := range c.warnings.Range {
		all = append(all, loopWarning{id.(cairn.LoopID), warning.(string)})
	}
	return all, nil
}

// forwardWarnings passes the child's warnings to Config.Warn, and ends them with ctx.
func (s *Sandbox) forwardWarnings(ctx context.Context) {
	var previous map[cairn.LoopID]bool
	forward := func(current []loopWarning) {
		listed := make(map[cairn.LoopID]bool)
		for _, warning := range current {
			s.host.config.Warn(warning.ID, errors.New(warning.Message))
			listed[warning.ID] = true
		}
		for id := range previous {
			if !listed[id] {
				s.host.config.Warn(id, nil)
			}
		}
		previous = listed
	}
	defer forward(nil)
	ticker := time.NewTicker(warningInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		// A failed call is repeated at the next tick. Check reports a child that does not respond.
		var current []loopWarning
		if s.client.call(ctx, "warnings", struct{}{}, &current) == nil {
			forward(current)
		}
	}
}
