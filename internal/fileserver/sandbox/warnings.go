package sandbox

import (
	"context"
	"errors"
	"time"

	"github.com/cairn-storage/cairn"
)

const warningInterval = 2 * time.Second

// warn implements samba.Config.Warn.
func (c *child) warn(id cairn.ReplicaID, warning error) {
	if warning == nil {
		c.warnings.Delete(id)
	} else {
		c.warnings.Store(id, warning.Error())
	}
}

func (c *child) listWarnings(context.Context, struct{}) (map[cairn.ReplicaID]string, error) {
	all := make(map[cairn.ReplicaID]string)
	for id, warning := range c.warnings.Range {
		all[id.(cairn.ReplicaID)] = warning.(string)
	}
	return all, nil
}

// forwardWarnings passes the warnings of the child's Samba to Config.Warn, and ends them with ctx.
func (s *Sandbox) forwardWarnings(ctx context.Context) {
	var previous map[cairn.ReplicaID]string
	forward := func(current map[cairn.ReplicaID]string) {
		for id := range previous {
			if current[id] == "" {
				s.host.config.Warn(id, nil)
			}
		}
		for id, warning := range current {
			s.host.config.Warn(id, errors.New(warning))
		}
		previous = current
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
		var current map[cairn.ReplicaID]string
		if s.client.call(ctx, "warnings", struct{}{}, &current) == nil {
			forward(current)
		}
	}
}
