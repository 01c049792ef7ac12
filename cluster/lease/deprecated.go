package lease

import (
	"time"

	"github.com/cairn-storage/cairn"
)

// Deprecated: Use [Table.RecordHeartbeat].
func (t *Table) Heard(node cairn.NodeID, applied uint64) (grant, fenced bool) {
	return t.RecordHeartbeat(node, applied)
}

// Deprecated: Use [Table.HasReturned].
func (t *Table) Back(node cairn.NodeID) bool { return t.HasReturned(node) }

// Deprecated: Use [Table.RecordCommit].
func (t *Table) Settle(node cairn.NodeID, up bool, index uint64) { t.RecordCommit(node, up, index) }

// Deprecated: Use [Table.SinceHeartbeat].
func (t *Table) Silent(node cairn.NodeID) time.Duration { return t.SinceHeartbeat(node) }

// Deprecated: Use [Table.FenceIfSilent].
func (t *Table) Condemn(node cairn.NodeID) bool { return t.FenceIfSilent(node) }
