package cairn

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Setting is a section of the nodes' configuration that is stored once for the cluster. A node
// whose own file has the section ignores it.
type Setting struct {
	// Section is a protocol, such as "smb", or the result of RepositorySection.
	Section string
	Values  map[string]string // by the keys of the section in a configuration file
	// SealedSecrets is encrypted by the API server, with a key that is not in the replicated state.
	SealedSecrets []byte `json:"-"`
	UpdatedAt     int64  // increases with every change
}

const repositoryPrefix = "backup."

// The keys of a repository's Setting.
const (
	SettingLocation = "repository"
	SettingMembers  = "members"
	// SettingAppendOnly marks a repository from which only another machine deletes. Its value is the
	// time for which that machine retains every backup.
	SettingAppendOnly = "append_only"
)

// The limits of the value of SettingAppendOnly.
const minAppendOnly, maxAppendOnly = 24 * time.Hour, 3650 * 24 * time.Hour

// RepositorySection returns the section of the backup repository with the name.
func RepositorySection(name string) string { return repositoryPrefix + name }

// SettingProtocols returns the protocols that a Setting can enable.
func SettingProtocols() []Protocol {
	all := append(Protocols(FormatBlock), ProtocolNFS, ProtocolSMB)
	slices.Sort(all)
	return all
}

// Repository returns the name of the backup repository, and false if the setting is for a protocol.
func (s *Setting) Repository() (string, bool) { return strings.CutPrefix(s.Section, repositoryPrefix) }

// IsOpenToMembers reports whether members may use the setting's repository.
func (s *Setting) IsOpenToMembers() bool { return s.Values[SettingMembers] == "true" }

// AppendOnly returns the duration in SettingAppendOnly, or 0 if the cluster may delete backups.
func (s *Setting) AppendOnly() (time.Duration, error) {
	text, isSet := s.Values[SettingAppendOnly]
	if !isSet {
		return 0, nil
	}
	retention, err := ParseDuration(text)
	if err != nil || retention < minAppendOnly || retention > maxAppendOnly {
		return 0, fmt.Errorf("%s: append-only %.40q: want the time for which each backup is retained, from 1d to 3650d, or off: %w", s.Ref(), text, ErrInvalid)
	}
	return retention, nil
}

// Ref returns a reference to the protocol or repository.
func (s *Setting) Ref() Ref {
	if name, ok := s.Repository(); ok {
		return Ref{Kind: KindRepository, ID: name, Name: name}
	}
	return Ref{Kind: KindProtocol, ID: s.Section, Name: s.Section}
}

// SettingState is how far a node has applied a Setting.
type SettingState string

// The states of a setting on a node.
const (
	SettingApplied SettingState = "applied"
	SettingInFile  SettingState = "file"    // The node's own section wins.
	SettingOff     SettingState = "off"     // Neither the cluster nor the node has the section.
	SettingPending SettingState = "pending" // The node has not tried the newest values yet.
	SettingWaiting SettingState = "waiting" // The node keeps its old values while clients use them.
	SettingFailed  SettingState = "failed"
	SettingUnknown SettingState = "unknown" // The node does not respond.
)
