package fsm

import (
	"bytes"
	"iter"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Limits of the cluster's settings.
const (
	maxSettings       = 64
	maxSettingKeys    = 16
	maxSettingValue   = 1 << 10
	maxSettingSecrets = 32 << 10
)

// PutSetting creates or replaces a setting. Setting.UpdatedAt must be that of the setting that it
// replaces, or 0 if there is none, so that concurrent changes do not undo each other.
type PutSetting struct{ Setting cairn.Setting }

// DeleteSetting removes a setting that nothing uses.
type DeleteSetting struct{ Section string }

func (*PutSetting) opCode() Op                  { return OpPutSetting }
func (c *PutSetting) idempotencyTarget() string { return "setting/" + c.Setting.Section }

func (*DeleteSetting) opCode() Op                  { return OpDeleteSetting }
func (c *DeleteSetting) idempotencyTarget() string { return "setting/" + c.Section }

// Setting returns the setting of a section, or nil.
func (v *View) Setting(section string) *cairn.Setting { return getRow(v.settings, section) }

// Settings yields all settings, ordered by section.
func (v *View) Settings() iter.Seq[*cairn.Setting] { return scanRows(v.settings, "") }

func (c *PutSetting) apply(tx *Tx) (string, error) {
	row := c.Setting
	if err := checkSetting(&row); err != nil {
		return "", err
	}
	if err := tx.checkProtocolAccepted(c, row.Ref(), cairn.Protocol(row.Section)); err != nil {
		return "", err
	}
	var old cairn.Setting
	others := 0
	for other := range tx.Settings() {
		if other.Section == row.Section {
			old = *other
			continue
		}
		if others++; other.IsOpenToMembers() && row.IsOpenToMembers() {
			return "", wrapf(cairn.ErrPrecondition, "%s: only one repository can be open to members, and %s is; close that first", row.Ref(), other.Ref())
		}
	}
	switch {
	case row.UpdatedAt != old.UpdatedAt:
		return "", wrapf(cairn.ErrStale, "%s: was changed meanwhile; try again", row.Ref())
	case others >= maxSettings:
		return "", wrapf(cairn.ErrPrecondition, "%s: the cluster has the maximum of %d protocols and repositories; remove one first", row.Ref(), maxSettings)
	case old.Section != "" && maps.Equal(old.Values, row.Values) && bytes.Equal(old.SealedSecrets, row.SealedSecrets):
		return row.Section, nil
	}
	row.UpdatedAt = max(tx.meta.At, old.UpdatedAt+1)
	putRow(tx, tx.settings, &row)
	if old.Section != "" && !bytes.Equal(old.SealedSecrets, row.SealedSecrets) {
		tx.saveStateWithNewSecrets()
	}
	tx.emitEvent("setting.set", "", row.Ref(), row.Ref())
	return row.Section, nil
}

// checkSetting checks only the form of the values. The API server and each node check their meaning.
func checkSetting(s *cairn.Setting) error {
	if name, isRepository := s.Repository(); isRepository {
		if err := cairn.CheckName("repository", name); err != nil {
			return err
		}
	} else if !slices.Contains(cairn.SettingProtocols(), cairn.Protocol(s.Section)) {
		return wrapf(cairn.ErrInvalid, "protocol %.40q: want one of %s", s.Section, joinWithCommas(cairn.SettingProtocols()))
	}
	if len(s.Values) > maxSettingKeys || len(s.SealedSecrets) > maxSettingSecrets {
		return wrapf(cairn.ErrInvalid, "%s: want up to %d keys, and up to %d bytes of secrets", s.Ref(), maxSettingKeys, maxSettingSecrets)
	}
	for _, key := range slices.Sorted(maps.Keys(s.Values)) {
		if err := checkText("key", key, maxMetadataKey, false); err != nil {
			return err
		}
		if err := checkText(key, s.Values[key], maxSettingValue, false); err != nil {
			return err
		}
	}
	return nil
}

func (c *DeleteSetting) apply(tx *Tx) (string, error) {
	row := tx.Setting(c.Section)
	if row == nil {
		ref := (&cairn.Setting{Section: c.Section}).Ref()
		return "", wrapf(cairn.ErrNotFound, "%s: is not set for the cluster; a section in a node's own file can only be removed there", ref)
	}
	if err := tx.checkSettingUnused(row); err != nil {
		return "", err
	}
	removeRow(tx, tx.settings, row.Section)
	tx.emitEvent("setting.removed", "", row.Ref(), row.Ref())
	return row.Section, nil
}

// checkSettingUnused keeps the protocols of shares in the recycle bin, which can be restored.
func (tx *Tx) checkSettingUnused(row *cairn.Setting) error {
	name, isRepository := row.Repository()
	inSchedule := func(user cairn.Ref) error {
		return wrapf(cairn.ErrInUse, "%s: the backup schedule of %s uses it; change or clear that first", row.Ref(), user)
	}
	if isRepository && tx.StateBackups().Plan.Repository == name {
		return inSchedule(clusterRef(tx.Cluster()))
	}
	for p := range scanRows(tx.projects, "") {
		if isRepository && p.Backups.Repository == name {
			return inSchedule(projectRef(p.ID))
		}
	}
	for t := range tx.Types() {
		if isRepository && t.Backups.Repository == name {
			return inSchedule(cairn.Ref{Kind: cairn.KindType, Name: t.Name})
		}
	}
	for s := range scanRows(tx.shares, "") {
		switch {
		case isRepository && s.Backups.Repository == name && !s.Deleted():
			return inSchedule(s.Ref())
		case !isRepository && string(s.Protocol) == row.Section:
			return wrapf(cairn.ErrInUse, "%s: %s of project %s uses it; delete that first, also from the recycle bin", row.Ref(), s.Ref(), s.Project)
		}
	}
	return nil
}
