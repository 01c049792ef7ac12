package export

import (
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Level is a host's access level. A higher level includes the lower ones.
type Level int

// The access levels.
const (
	LevelNone Level = iota
	LevelRead
	LevelIncoming // may read, and is offered a writable disk that it must first take over
	LevelWrite
)

// Settings are a volume's current export spec and size. They are immutable and replaced atomically.
type Settings struct {
	Spec drivers.ExportSpec
	Size int64
}

func checkSpec(spec drivers.ExportSpec) error {
	switch {
	case spec.ID.Replica == "" || spec.Share == "" && spec.ID.Snapshot == "":
		return fmt.Errorf("export spec has no replica or volume ID: %w", cairn.ErrInvalid)
	case spec.Standby:
		return fmt.Errorf("cannot export a standby replica, because its data would change under its readers: %w", cairn.ErrNotSupported)
	case spec.Size < 0:
		return fmt.Errorf("size %d: %w", spec.Size, cairn.ErrInvalid)
	}
	for _, rule := range spec.Rules {
		switch {
		case rule.State.Denied():
		case !rule.Kind.HasSecret() && rule.Kind != cairn.AccessCert:
			return fmt.Errorf("access rule %s: kind %q: a volume's server identifies clients by a secret (host, user) or a certificate (cert): %w", rule.ID, rule.Kind, cairn.ErrInvalid)
		case rule.Who == "":
			return fmt.Errorf("access rule %s: has no client: %w", rule.ID, cairn.ErrInvalid)
		case rule.Level != cairn.AccessRO && rule.Level != cairn.AccessRW:
			return fmt.Errorf("access rule %s: level %q is not rw or ro: %w", rule.ID, rule.Level, cairn.ErrInvalid)
		}
	}
	return nil
}

// IsReadOnly reports whether the export is read-only regardless of the access rules.
func IsReadOnly(spec drivers.ExportSpec) bool { return spec.ReadOnly || spec.ID.Snapshot != "" }

// Name returns the ID by which hosts request the volume or snapshot.
func Name(spec drivers.ExportSpec) string {
	if spec.ID.Snapshot != "" {
		return string(spec.ID.Snapshot)
	}
	return string(spec.Share)
}

// LevelOf returns the highest level of all rules that match a host.
func LevelOf(spec drivers.ExportSpec, matches func(*cairn.AccessRule) bool) Level {
	granted := LevelNone
	for i := range spec.Rules {
		switch rule := &spec.Rules[i]; {
		case !matches(rule) || rule.State.Denied():
		case rule.Level != cairn.AccessRW || IsReadOnly(spec):
			granted = max(granted, LevelRead)
		case rule.IsIncoming():
			granted = max(granted, LevelIncoming)
		default:
			granted = max(granted, LevelWrite)
		}
	}
	return granted
}
