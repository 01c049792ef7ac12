package fsm

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Before VolumeUseVersion, only the OpenStack front end knew reservations and the flags of volumes.
// Members can write what it stored, so the migration sets only what a member could set directly.
const (
	legacyAttachmentKind = "cinder.attachment"
	legacyReadOnlyKey    = "openstack/readonly"
	legacyResetKey       = "openstack/reset/status" // "REAL BASIS DISPLAYED"; the basis starts with a task's ID
)

// migrateVolumeUse runs in the command that raises the cluster to VolumeUseVersion.
func (tx *Tx) migrateVolumeUse() {
	for _, s := range slices.Collect(scanRows(tx.shares, "")) {
		if !s.IsVolume() {
			continue
		}
		putRow(tx, tx.shares, tx.withLegacyFlags(s))
		for _, d := range slices.Collect(tx.DocumentsOf(s.ID, legacyAttachmentKind)) {
			var record struct{ Status, Instance string }
			if json.Unmarshal([]byte(d.Data), &record) != nil || !slices.Contains([]string{"reserved", "attaching", "attached", "detaching"}, record.Status) ||
				record.Instance != "" && cairn.CheckName("consumer", record.Instance) != nil {
				continue
			}
			row := *d
			row.ReservedFor = &record.Instance
			putRow(tx, tx.documents, &row)
		}
	}
}

// MigratedVolume returns a volume with the flags that it has once all nodes are upgraded.
func (v *View) MigratedVolume(s *cairn.Share) *cairn.Share {
	if v.hasVersion(VolumeUseVersion) {
		return s
	}
	return v.withLegacyFlags(s)
}

func (v *View) withLegacyFlags(s *cairn.Share) *cairn.Share {
	row := *s
	row.ReadOnly = s.ReadOnly || s.Annotations[legacyReadOnlyKey] == "True"
	if task := v.Task(s.ID); task != nil && IsOverwrite(task) && !v.wasAcceptedAfter(s, task) {
		row.Incomplete = incompleteAfter(task)
	}
	return &row
}

// wasAcceptedAfter reports whether the volume was put back into use after the task.
func (v *View) wasAcceptedAfter(s *cairn.Share, task *cairn.Task) bool {
	if reset := strings.Fields(s.Annotations[legacyResetKey]); len(reset) == 3 && strings.HasPrefix(reset[1], string(task.ID)) && !strings.HasPrefix(reset[2], "error") {
		return true
	}
	return slices.ContainsFunc(slices.Collect(v.RulesOf(s.ID, "")), func(r *cairn.AccessRule) bool { return !r.State.Denied() }) ||
		slices.ContainsFunc(slices.Collect(v.DocumentsOf(s.ID, legacyAttachmentKind)), func(d *cairn.Document) bool { return d.CreatedAt > task.StartedAt })
}
