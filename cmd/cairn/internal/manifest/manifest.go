// Package manifest reads, writes and compares the YAML files of cairn apply, diff and export.
// It is pure: it turns listings of the API into a Manifest, and two manifests into requests.
package manifest

import (
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// AllProjects is the scope of a command that covers the cluster.
const AllProjects = "*"

// Manifest holds either the state that files declare or the cluster's current state. In a
// declaration, a zero or nil field was omitted.
type Manifest struct {
	types    []*shareType
	typesAt  Position // position of the types list; zero if it is omitted
	ranges   []*segmentRange
	projects []*project

	pools         []*pool
	protocols     []*protocol
	repositories  []*repository
	addressRanges []*addressRange
}

// Position is a line of a file.
type Position struct {
	File string
	Line int
}

// Wrap prefixes err with the position.
func (p Position) Wrap(err error) error { return fmt.Errorf("%s:%d: %w", p.File, p.Line, err) }

// invalidf returns an ErrInvalid for a mistake at this position.
func (p Position) invalidf(format string, args ...any) error {
	return p.Wrap(fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), cairn.ErrInvalid))
}

// preconditionf returns an ErrPrecondition for a declaration that the cluster's state does not
// allow.
func (p Position) preconditionf(format string, args ...any) error {
	return p.Wrap(fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), cairn.ErrPrecondition))
}

// source records the file positions of a mapping and its keys.
type source struct {
	Position
	keys map[string]Position
}

// keyPosition returns the position of a key, or of the mapping if the key is omitted.
func (s source) keyPosition(key string) Position {
	if p, ok := s.keys[key]; ok {
		return p
	}
	return s.Position
}

type shareType struct {
	source
	name, format string
	description  *string
	specs        map[string]string
	snapshots    scheduleSpec
	backups      scheduleSpec
	private      *bool
	projects     []string      // sorted; nil if not declared
	defaultFor   []string      // sorted; nil if not declared
	live         *pb.ShareType // nil for a declaration
}

type project struct {
	name     string
	quota    quota
	shares   []*share // file shares and volumes
	groups   []*group
	networks []*shareNetwork
	services []*securityService

	fileServer   *fileServer
	userGroups   []*userGroup
	userGroupsAt Position // zero if the list is omitted

	// lists holds the file position of each list (shares, volumes, groups) in the project's
	// declaration. Pruning deletes undeclared objects of a kind only if that kind has a list.
	lists map[cairn.Kind]Position
	// hidesBackups is set if the caller may not read the backup schedules of shares.
	hidesBackups bool
	backups      scheduleSpec
	backupsAt    Position // zero if the project's backup schedule is not declared
	exists       bool     // set if the cluster knows the project
}

type quota struct {
	source
	limits map[string]int64 // values by limit key; see quotaLimits
}

type share struct {
	source
	kind                           cairn.Kind // share or volume
	name, typeName, protocol, zone string
	network                        string
	size                           int64
	replicas                       int
	labels
	address             *string
	protected, bootable *bool
	isOnFileServer      *bool
	durability          string
	warnAt              *int32
	rules               []rule
	snapshots, backups  scheduleSpec
	live                *pb.Share // the share as the API returned it; nil in a declaration
}

func (s *share) ref() string { return string(s.kind) + "/" + s.name }

type group struct {
	source
	name, failover string
	labels
	members   []member
	snapshots scheduleSpec
	id        string // ID of the existing group; empty in a declaration
}

func (g *group) ref() string { return string(cairn.KindGroup) + "/" + g.name }

type labels struct {
	description *string
	metadata    map[string]string
}

type member struct {
	Position
	ref string
}

type rule struct {
	Position
	kind, who, level string
}

func (r rule) clientKey() string { return r.kind + " " + r.who }

// scheduleSpec is a schedule of snapshots or backups.
type scheduleSpec struct {
	when, keep, repository string
	lock                   time.Duration
}

// unsetLimit is the API's value for a quota limit that is not set. Manifest files write it as
// "shared" or "default".
const unsetLimit = -2

// limit describes one kind of quota limit, such as the number of shares.
type limit struct {
	key    string
	isSize bool
	// unset is the keyword by which a manifest leaves this limit unset, or "" if the limit cannot
	// be unset.
	unset string
	// shared is the key of another quota limit, which applies while this limit is unset.
	shared string
	// defaultValue applies if this limit is unset and does not fall back to another limit.
	defaultValue int64
	field        func(*pb.SetQuotaRequest) **int64
}

func quotaLimits() []limit {
	type request = pb.SetQuotaRequest
	return []limit{
		{"shares", false, "", "", 0, func(r *request) **int64 { return &r.Shares }},
		{"size", true, "", "", 0, func(r *request) **int64 { return &r.Bytes }},
		{"snapshots", false, "", "", 0, func(r *request) **int64 { return &r.Snapshots }},
		{"snapshot_size", true, "", "", 0, func(r *request) **int64 { return &r.SnapshotBytes }},
		{"volumes", false, "shared", "shares", 0, func(r *request) **int64 { return &r.Volumes }},
		{"volume_size", true, "shared", "size", 0, func(r *request) **int64 { return &r.VolumeBytes }},
		{"volume_snapshots", false, "shared", "snapshots", 0, func(r *request) **int64 { return &r.VolumeSnapshots }},
		{"volume_snapshot_size", true, "shared", "snapshot_size", 0, func(r *request) **int64 { return &r.VolumeSnapshotBytes }},
		{"records", false, "default", "", fsm.DefaultMaxRecords, func(r *request) **int64 { return &r.Records }},
		{"metadata", true, "default", "", fsm.DefaultMaxMetadataBytes, func(r *request) **int64 { return &r.MetadataBytes }},
	}
}

// valueWithoutQuota returns the value of the limit in a project without a quota.
func (l limit) valueWithoutQuota() int64 {
	if l.unset != "" {
		return unsetLimit
	}
	return cairn.Unlimited
}

// unsetIfDefault returns unsetLimit if n is the quota limit's default value, and n otherwise. The
// API does not distinguish a default limit from an unset one.
func (l limit) unsetIfDefault(n int64) int64 {
	if l.defaultValue != 0 && n == l.defaultValue {
		return unsetLimit
	}
	return n
}

func (l limit) format(n int64) string {
	switch {
	case n == cairn.Unlimited:
		return "unlimited"
	case n == unsetLimit:
		return l.unset
	case l.isSize && n > 0:
		return formatExactSize(n)
	}
	return fmt.Sprint(n)
}

// formatExactSize formats a size so that parsing it returns the same number.
func formatExactSize(n int64) string {
	text := cairn.FormatSize(n)
	if back, err := cairn.ParseSize(text); err == nil && back == n {
		return text
	}
	return fmt.Sprintf("%dB", n)
}

// getOrAddProject returns the named project, adding it if it is missing.
func (m *Manifest) getOrAddProject(name string) *project {
	for _, p := range m.projects {
		if p.name == name {
			return p
		}
	}
	p := &project{name: name, lists: map[cairn.Kind]Position{}}
	m.projects = append(m.projects, p)
	return p
}

// Projects returns the names of the projects in the manifest.
func (m *Manifest) Projects() []string {
	var names []string
	for _, p := range m.projects {
		names = append(names, p.name)
	}
	return names
}

func indexBy[T any](items []T, key func(T) string) map[string]T {
	found := make(map[string]T, len(items))
	for _, item := range items {
		found[key(item)] = item
	}
	return found
}
