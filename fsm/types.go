package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
)

// The indexes of the table of types.
const (
	typesByID    = 0
	typesByLabel = 1
)

// Limits of a type. The display name's is in characters, as in OpenStack.
const (
	maxTypeDisplayName = 255
	maxTypeProjects    = 4096
)

func newTypeTable() table[cairn.ShareType] {
	return newTable(TableTypes, func(t *cairn.ShareType) string { return t.Name }, indexedBy(
		func(t *cairn.ShareType) string { return ownerKey(t.ID()) },
		func(t *cairn.ShareType) string {
			if t.Retired {
				return ""
			}
			return typeLabelKey(t.Format, t.Label())
		}))
}

func typeLabelKey(format cairn.Format, label string) string {
	return string(format) + "\x00" + label + "\x00"
}

// TypeByID returns the type with the ID, or nil if new shares cannot use it.
func (v *View) TypeByID(id cairn.TypeID) *cairn.ShareType {
	if t := firstRow(scanIndex(v.types, typesByID, ownerKey(id))); t != nil && !t.Retired && t.ID() == id {
		return t
	}
	return nil
}

// TypeByLabel returns the type of a format with that display name, or nil. See ShareType.Label.
func (v *View) TypeByLabel(format cairn.Format, label string) *cairn.ShareType {
	if t := firstRow(scanIndex(v.types, typesByLabel, typeLabelKey(format, label))); t != nil && t.Label() == label {
		return t
	}
	return nil
}

// FindType returns the type with that name or ID, or nil if new shares cannot use it.
func (v *View) FindType(text string) *cairn.ShareType {
	if t := v.OfferedType(text); t != nil {
		return t
	}
	return v.TypeByID(cairn.TypeID(text))
}

// FindTypeForCreation is like FindType, but also returns a built-in type that the creation of a
// share would store.
func (v *View) FindTypeForCreation(text string) *cairn.ShareType {
	return cmp.Or(v.UnstoredType(text), v.FindType(text))
}

// UnstoredType returns the built-in type with that name if the cluster offers it but has not
// stored it yet, and otherwise nil.
func (v *View) UnstoredType(name string) *cairn.ShareType {
	t := cairn.BuiltInType(name)
	if t == nil || !v.hasVersion(VersionOfBuiltInType(t)) || v.OfferedType(name) != nil || v.TypeByLabel(t.Format, name) != nil ||
		t.Format == cairn.FormatBlock && !v.hasVolumePool() {
		return nil
	}
	// Shares in the recycle bin still have an operator's deleted type of that name.
	if old := v.Type(name); old != nil && cairn.YieldingType(name) != nil && !v.isYieldingType(old) {
		return nil
	}
	return t
}

// ensureBuiltInType stores a built-in type when a share first names it. An upgrade thus changes no
// cluster's types, and leaves the name to a type that already has it.
func (tx *Tx) ensureBuiltInType(name string) error {
	t := tx.UnstoredType(name)
	if t == nil {
		return nil
	}
	_, err := (&CreateType{*t}).apply(tx)
	return err
}

// CreateType creates a share type. It is idempotent for an identical type.
type CreateType struct{ Type cairn.ShareType }

// DeleteType deletes a share type that no share uses.
type DeleteType struct{ Name string }

func (*CreateType) opCode() Op                  { return OpCreateType }
func (c *CreateType) idempotencyTarget() string { return "type/" + c.Type.Name }

func (*DeleteType) opCode() Op                  { return OpDeleteType }
func (c *DeleteType) idempotencyTarget() string { return "type/" + c.Name }

func (c *CreateType) apply(tx *Tx) (string, error) {
	row := c.Type
	if err := checkType(tx, &row); err != nil {
		return "", err
	}
	row.CreatedAt = tx.meta.At
	if !tx.isYieldingType(&row) {
		tx.freeNamesFor(&row)
	}
	if old := tx.OfferedType(row.Name); old != nil {
		if field := cmp.Or(firstDifferingField(old, &row), firstDifferingAttribute(old, &row)); field != "" {
			return "", wrapf(cairn.ErrExists, "type %s: exists with another %s", row.Name, field)
		}
		return row.Name, nil
	}
	if row.Format == cairn.FormatBlock && tx.hasVersion(volumesVersion) && !tx.hasVolumePool() {
		return "", wrapf(cairn.ErrNotSupported, "type %s: format block: no pool of this cluster holds volumes", row.Name)
	}
	if err := tx.checkTypeLabelFree(&row); err != nil {
		return "", err
	}
	if other := tx.TypeByID(row.ID()); other != nil {
		return "", wrapf(cairn.ErrExists, "type %s: type %s has its identifier; try again", row.Name, other.Name)
	}
	tx.takeOverDefaults(&row)
	putRow(tx, tx.types, &row)
	ref := cairn.Ref{Kind: cairn.KindType, Name: row.Name}
	tx.emitEvent("type.created", "", ref, row.Name)
	tx.emitBackupPlanEvent("", ref, cairn.BackupPlan{}, row.Backups)
	return row.Name, nil
}

func checkType(tx *Tx, t *cairn.ShareType) error {
	if err := cairn.CheckName("type", t.Name); err != nil {
		return err
	}
	if err := checkText("description", t.Description, maxDescription, true); err != nil {
		return err
	}
	switch {
	case t.Format != cairn.FormatFiles && t.Format != cairn.FormatBlock:
		return wrapf(cairn.ErrInvalid, "type %s: format %q: want files or block", t.Name, t.Format)
	case !slices.Contains([]cairn.ReplicationType{cairn.ReplicationNone, cairn.ReplicationReadable, cairn.ReplicationDR, cairn.ReplicationSync}, t.Replication):
		return wrapf(cairn.ErrInvalid, "type %s: replication %q: want readable, dr or sync", t.Name, t.Replication)
	case t.Replication == cairn.ReplicationSync && !tx.hasVersion(MirrorsVersion):
		return wrapf(cairn.ErrNotSupported, "type %s: synchronous replication can be used when every node is upgraded", t.Name)
	case t.PutsFilesOnVolume() && !tx.hasVersion(VolumeSharesVersion):
		return wrapf(cairn.ErrNotSupported, "type %s: only volumes can be replicated synchronously; use replication dr", t.Name)
	case t.Replication == cairn.ReplicationSync && t.MaxRPO != 0:
		return wrapf(cairn.ErrInvalid, "type %s: max_rpo: has no effect, because synchronous replication loses no write", t.Name)
	case t.Failover != "" && t.Failover != cairn.FailoverManual && t.Failover != cairn.FailoverAuto:
		return wrapf(cairn.ErrInvalid, "type %s: failover %q: want auto or manual", t.Name, t.Failover)
	case t.Failover == cairn.FailoverAuto && t.Replication == cairn.ReplicationNone:
		return wrapf(cairn.ErrInvalid, "type %s: automatic failover needs replication", t.Name)
	case t.MaxRPO < 0 || t.MaxRPO > 0 && t.Failover != cairn.FailoverAuto:
		return wrapf(cairn.ErrInvalid, "type %s: max_rpo: want a time for automatic failover", t.Name)
	case t.RebuildAfter == cairn.RebuildOff && !tx.hasVersion(HealingVersion):
		return wrapf(cairn.ErrInvalid, "type %s: rebuild_after: off can be used when every node is upgraded", t.Name)
	case t.RebuildAfter < cairn.RebuildOff || t.RebuildAfter > 0 && t.Replication == cairn.ReplicationNone:
		return wrapf(cairn.ErrInvalid, "type %s: rebuild_after: want a time, and a type with replication", t.Name)
	case t.Replication != cairn.ReplicationNone && t.Format != cairn.FormatFiles && !tx.hasVersion(volumesVersion):
		return wrapf(cairn.ErrNotSupported, "type %s: only file shares can be replicated", t.Name)
	case t.Replication == cairn.ReplicationReadable && t.Format != cairn.FormatFiles:
		return wrapf(cairn.ErrNotSupported, "type %s: standbys of a volume cannot be read; use replication dr", t.Name)
	case (t.Clone || t.Revert || t.MountSnapshots) && !t.Snapshots:
		return wrapf(cairn.ErrInvalid, "type %s: clone, revert and mounted snapshots need snapshots", t.Name)
	case t.MountSnapshots && t.Format != cairn.FormatFiles:
		return wrapf(cairn.ErrInvalid, "type %s: only snapshots of file shares can be mounted", t.Name)
	}
	if err := cmp.Or(tx.checkWritableType(t), tx.checkEncryptionSpec(t), tx.checkShareRateLimit(t), checkText("driver", t.Driver, maxMetadataKey, false)); err != nil {
		return err
	}
	if _, err := cairn.RecycleRetention(t.Specs); err != nil {
		return fmt.Errorf("type %s: %w", t.Name, err)
	}
	if _, err := cairn.ParseRate(t.Specs); err != nil && (t.Format == cairn.FormatBlock && tx.hasVersion(volumesVersion) || tx.hasVersion(localDiskLimitsVersion)) {
		return fmt.Errorf("type %s: %w", t.Name, err)
	}
	if _, err := t.MinCopies(); err != nil && tx.hasVersion(MirrorsVersion) {
		return fmt.Errorf("type %s: %w", t.Name, err)
	}
	if err := cmp.Or(checkTypeAttributes(t), checkDefaultFor(t), tx.checkInheritedBackupPlan(t.Backups)); err != nil {
		return fmt.Errorf("type %s: %w", t.Name, err)
	}
	return checkMetadata(t.Specs)
}

// checkTypeAttributes validates the fields that do not affect the type's shares.
func checkTypeAttributes(t *cairn.ShareType) error {
	if n := utf8.RuneCountInString(t.DisplayName); n > maxTypeDisplayName {
		return wrapf(cairn.ErrInvalid, "display name: has %d characters, at most %d are allowed", n, maxTypeDisplayName)
	}
	if err := checkText("display name", t.DisplayName, utf8.UTFMax*maxTypeDisplayName, false); err != nil {
		return err
	}
	if len(t.Projects) > maxTypeProjects {
		return wrapf(cairn.ErrInvalid, "has %d projects, at most %d are allowed", len(t.Projects), maxTypeProjects)
	}
	for _, project := range t.Projects {
		if err := cairn.CheckName("project", string(project)); err != nil {
			return err
		}
	}
	if err := checkMetadata(t.Annotations); err != nil {
		return fmt.Errorf("annotations: %w", err)
	}
	return nil
}

// checkTypeLabelFree returns an error if another type of the format has t's display name.
func (tx *Tx) checkTypeLabelFree(t *cairn.ShareType) error {
	if other := tx.TypeByLabel(t.Format, t.Label()); other != nil && other.ID() != t.ID() {
		return wrapf(cairn.ErrExists, "type %q: type %s is displayed under this name; choose another one", t.Label(), other.Name)
	}
	return nil
}

// checkTypeOffered returns an error if the share's type is private to other projects.
func (tx *Tx) checkTypeOffered(s *cairn.Share) error {
	if tx.Type(s.Type).IsOfferedTo(s.Project) {
		return nil
	}
	return wrapf(cairn.ErrPrecondition, "%s: its type %s is private, and project %s has no access; an administrator can grant it", s.Ref(), s.Type, s.Project)
}

func firstDifferingAttribute(a, b *cairn.ShareType) string {
	switch {
	case a.Label() != b.Label() && b.DisplayName != "":
		return "display name"
	case a.Private != b.Private || !slices.Equal(a.Projects, b.Projects):
		return "project access"
	case a.Backups != b.Backups && b.Backups.When != "":
		return "backup schedule"
	case len(b.DefaultFor) > 0 && !slices.Equal(a.DefaultFor, b.DefaultFor):
		return "list of projects whose default it is"
	}
	return ""
}

func firstDifferingField(a, b *cairn.ShareType) string {
	switch {
	case a.Format != b.Format:
		return "format"
	case a.Driver != b.Driver:
		return "driver"
	case a.Replication != b.Replication || a.Failover != b.Failover || a.MaxRPO != b.MaxRPO || a.RebuildAfter != b.RebuildAfter || a.HasWritableReplicas != b.HasWritableReplicas:
		return "replication"
	case a.Snapshots != b.Snapshots || a.Clone != b.Clone || a.Revert != b.Revert || a.MountSnapshots != b.MountSnapshots:
		return "snapshot support"
	case !maps.Equal(a.Specs, b.Specs):
		return "extra spec"
	}
	return ""
}

// OffersReplicas reports whether shares of the type can have standbys. The built-in default types
// specify no replication, because they predate it, but offer every feature of their pools. Their
// shares can have standbys if the pools can replicate; a share with a single replica can use any
// pool.
func (v *View) OffersReplicas(t *cairn.ShareType) bool {
	if t.Replication != cairn.ReplicationNone {
		return true
	}
	if t.Revision > 0 {
		return t.OptionalReplicas
	}
	for _, first := range []cairn.ShareType{defaultShareType(), defaultVolumeType()} {
		if t.Name == first.Name && t.Description == first.Description && firstDifferingField(t, &first) == "" {
			return v.hasVersion(replicasVersion)
		}
	}
	return false
}

func (c *DeleteType) apply(tx *Tx) (string, error) {
	old := tx.OfferedType(c.Name)
	if old == nil {
		return "", notFoundError(cairn.KindType, c.Name)
	}
	if len(old.DefaultFor) > 0 {
		// New shares would silently get the built-in default type, which has a single replica.
		return "", wrapf(cairn.ErrInUse, "type %s: is the default of %s; choose another default first", c.Name, describeDefaultScope(old.DefaultFor[0]))
	}
	tx.expireCachedImagesOf(c.Name)
	users := 0
	for s := range tx.Shares("") {
		if s.Type == c.Name && !s.IsCachedImage {
			users++
		}
	}
	for m := range tx.Moves("") {
		if m.Running() && m.Type == c.Name {
			users++
		}
	}
	if users > 0 && old.Format == cairn.FormatBlock {
		return "", wrapf(cairn.ErrInUse, "type %s: %s", c.Name, plural(users, "volume has it", "volumes have it"))
	}
	if users > 0 {
		return "", wrapf(cairn.ErrInUse, "type %s: %s", c.Name, plural(users, "share has it", "shares have it"))
	}
	if err := tx.checkTypeNotInGroups(old); err != nil {
		return "", err
	}
	if err := tx.checkNoLocksIn("type "+c.Name, func(s *cairn.Share) bool { return s.Type == c.Name }); err != nil {
		return "", err
	}
	row := *old
	row.Retired = true
	tx.removeLimits(func(s cairn.QuotaScope) bool { return s.Type == old.ID() })
	putRow(tx, tx.types, &row)
	tx.dropTypeIfUnused(c.Name)
	tx.emitEvent("type.deleted", "", cairn.Ref{Kind: cairn.KindType, Name: c.Name}, c.Name)
	return c.Name, nil
}

// dropTypeIfUnused removes the row of a deleted type once no share in the recycle bin uses it.
func (tx *Tx) dropTypeIfUnused(name string) {
	if t := tx.Type(name); t == nil || !t.Retired {
		return
	}
	for s := range scanRows(tx.shares, "") {
		if s.Type == name {
			return
		}
	}
	removeRow(tx, tx.types, name)
}
