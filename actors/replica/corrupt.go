package replica

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// isDamage reports whether a read failed because of the stored data. File systems with checksums
// return an error instead of wrong bytes.
func isDamage(err error) bool {
	return errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EBADMSG) || errors.Is(err, syscall.EUCLEAN) || errors.Is(err, cairn.ErrCorrupt)
}

// finding describes the corruption that a drill found on the standby, or returns "".
func (d *drill) finding(result Drill, err error) string {
	switch {
	case isDamage(d.readErr):
		return fmt.Sprintf("a drill could not read sync point %s: %v", result.Snapshot, d.readErr)
	case err != nil || result.Content.SHA256 == result.Source.SHA256:
		return ""
	case d.object.LeftOut != "": // the standby is known to differ, and a new copy would differ too
		return ""
	}
	return fmt.Sprintf("a drill found that sync point %s differs from the one on the active replica", result.Snapshot)
}

// markCorrupt records the finding in the cluster, even if the caller of the drill has left.
func (d *drill) markCorrupt(ctx context.Context, finding string) error {
	row := d.standby
	err := d.Actor.propose(context.WithoutCancel(ctx), &fsm.MarkCorrupt{Node: row.Node, Replica: row.ID, Epoch: row.Epoch, Finding: finding})
	if err != nil {
		return fmt.Errorf("%s, but the standby could not be marked (%v); do not promote it: %w", finding, err, cairn.ErrCorrupt)
	}
	return nil
}
