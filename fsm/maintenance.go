package fsm

import (
	"time"

	"github.com/cairn-storage/cairn"
)

// SetMaintenance starts, changes or ends a node's maintenance window.
type SetMaintenance struct {
	Node cairn.NodeID
	// Duration is counted from the command, in nanoseconds. 0 ends the window.
	Duration int64
	// Expired is set when the leader ends the window. It must equal the window's end, so that a
	// window that was extended meanwhile remains.
	Expired int64
}

// MaxMaintenance limits a maintenance window, so that a forgotten one does not last.
const MaxMaintenance = 7 * 24 * time.Hour

func (*SetMaintenance) opCode() Op                  { return OpSetMaintenance }
func (c *SetMaintenance) idempotencyTarget() string { return "node/" + string(c.Node) }

func (c *SetMaintenance) apply(tx *Tx) (string, error) {
	old := tx.Node(c.Node)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindNode, c.Node)
	case c.Duration < 0 || c.Duration > int64(MaxMaintenance):
		return "", wrapf(cairn.ErrInvalid, "node %s: maintenance for %s: want at most %s", old.Name, time.Duration(c.Duration), MaxMaintenance)
	case c.Expired != 0 && c.Expired != old.MaintenanceUntil:
		return "", wrapf(cairn.ErrStale, "node %s: its maintenance window has changed", old.Name)
	}
	row := *old
	if c.Duration > 0 {
		row.MaintenanceUntil = tx.meta.At + c.Duration
		tx.emitEvent("node.maintenance", "", row.Ref(), row.Name, time.Duration(c.Duration).String())
	} else if old.MaintenanceUntil != 0 {
		row.MaintenanceUntil = 0
		tx.emitEvent("node.maintenance_ended", "", row.Ref(), row.Name)
	}
	putRow(tx, tx.nodes, &row)
	return string(c.Node), nil
}
