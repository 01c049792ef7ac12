package cluster

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// checkClockSkew returns an error if the given wall-clock time differs from this node's by more
// than maxSkew.
func (n *Node) checkClockSkew(remoteTime int64) error {
	skew := time.Duration(remoteTime - n.config.Now().UnixNano())
	if skew.Abs() <= maxSkew {
		return nil
	}
	direction := "ahead of"
	if skew < 0 {
		direction = "behind"
	}
	return fmt.Errorf("clock: is %s %s that of the leader %s; correct it, keep it synchronised with chrony or systemd-timesyncd, and try again: %w",
		skew.Abs().Round(time.Second), direction, n.identity.Name, cairn.ErrPrecondition)
}

// isClockRejection recognizes the error of checkClockSkew, with which leaders up to release 0.5.0
// reject a registration. Only its text distinguishes it from a permanent rejection.
func isClockRejection(err error) bool {
	return errors.Is(err, cairn.ErrPrecondition) && strings.HasPrefix(err.Error(), "clock: is ")
}

// checkScheduledTime rejects a scheduled snapshot or backup from a node whose clock alone is wrong.
// A wrong date counts as a period of its own, so the oldest snapshot or backup would expire.
func (n *Node) checkScheduledTime(sender cairn.NodeID, meta fsm.Meta, command fsm.Command) error {
	switch command.(type) {
	case *fsm.CutScheduled, *fsm.CutScheduledGroup, *fsm.StartBackup:
		if !n.isTimeConfirmed(sender, meta.At) {
			return n.checkClockSkew(meta.At)
		}
	}
	return nil
}

// isTimeConfirmed reports whether the clock of a running node other than sender roughly agrees with
// at. Any node counts, so that a leader's wrong clock does not stop the schedules of all others.
func (n *Node) isTimeConfirmed(sender cairn.NodeID, at int64) bool {
	skew := time.Duration(at - n.config.Now().UnixNano())
	if skew.Abs() <= cairn.MaxClockGap {
		return true
	}
	for _, m := range n.Status().Members {
		if m.Node.ID != sender && m.LeaseGood && (skew-m.Skew).Abs() <= cairn.MaxClockGap {
			return true
		}
	}
	return false
}
