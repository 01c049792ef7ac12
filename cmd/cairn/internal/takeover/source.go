// Package takeover turns the shares of Manila's ZFS driver and the volumes of Cinder's LVM driver
// into Cairn's own, with their IDs and without copying data. It only reads the old service's API.
//
// The progress is stored in the cluster, so a run that is killed can be repeated. Each share or
// volume is created with an annotation that names its next stage, and loses it when it is complete.
// A later run therefore never restores a rule or snapshot that a user has removed since.
package takeover

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Source is what the old service reports.
type Source struct {
	Format    cairn.Format
	Resources []*Resource
	// IsRunning has the back ends that the old API lists, as host@backend.
	IsRunning map[string]bool
	// Projects has the projects by ID. It is nil if the user may not list them.
	Projects map[string]Project
	// reread returns the present state of a resource, without its rules and snapshots.
	reread func(context.Context, *Resource) (*Resource, error)
}

// Project is a project of the old cloud.
type Project struct {
	ID          string `json:"id"`
	Name        string `json:"name"`
	Description string `json:"description"`
}

// Labels are the fields that shares, volumes and snapshots have in common.
type Labels struct {
	ID          string            `json:"id"`
	Name        string            `json:"name"`
	Description string            `json:"description"`
	Metadata    map[string]string `json:"metadata"`
	Status      string            `json:"status"`
	CreatedAt   string            `json:"created_at"`
}

func (l Labels) key() string { return l.ID }

// Resource is a share or volume of the old service.
type Resource struct {
	Labels
	Project, Host, Type, Group string
	// ObjectID is the UUID in the name of the dataset or logical volume.
	ObjectID string
	Size     int64 // in bytes
	Protocol cairn.Protocol

	IsPublic, IsBootable, IsMultiattach, IsAttached bool

	// Annotations hold what only OpenStack knows. Snapshots get SnapshotAnnotations.
	Annotations, SnapshotAnnotations map[string]string

	Rules     []Rule
	Snapshots []Snapshot // oldest first
	// Obstacle is a state in the old service that rules out the takeover, or "".
	Obstacle string
}

// Snapshot is a snapshot of a Resource.
type Snapshot struct {
	Labels
	// ObjectIDs are the UUIDs of which one is in the snapshot's name in the pool.
	ObjectIDs []string `json:"-"`
}

// Rule is an access rule of a share.
type Rule struct {
	Kind     string            `json:"access_type"`
	Who      string            `json:"access_to"`
	Level    string            `json:"access_level"`
	State    string            `json:"state"`
	Metadata map[string]string `json:"metadata"`
}

// The annotations in which Cairn's OpenStack front end stores these fields.
const (
	readOnlyKey         = "openstack/readonly"
	imageMetadataPrefix = "openstack/image/"
	ruleSpellingKey     = "openstack/access_to"
)

const gib = 1 << 30

func (s *Source) kind() cairn.Kind {
	if s.Format == cairn.FormatBlock {
		return cairn.KindVolume
	}
	return cairn.KindShare
}

// describe names a resource in a line of the report.
func (s *Source) describe(r *Resource) string {
	return fmt.Sprintf("%s %s %.60q", s.kind(), r.ID, r.Name)
}

// oldestFirst sorts snapshots. Cairn orders a share's snapshots by the time of their adoption.
func oldestFirst(snapshots []Snapshot) []Snapshot {
	slices.SortFunc(snapshots, func(a, b Snapshot) int { return cmp.Or(cmp.Compare(a.CreatedAt, b.CreatedAt), cmp.Compare(a.ID, b.ID)) })
	return snapshots
}

// cairnName returns a valid name that resembles the display name, and is the same in every run.
func (l Labels) cairnName(kind cairn.Kind) string {
	const maxStem, suffixLength = 40, 12
	words := strings.FieldsFunc(l.Name, func(r rune) bool { return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') })
	stem := cmp.Or(strings.Join(words, "-"), string(kind))
	return strings.TrimSuffix(stem[:min(len(stem), maxStem)], "-") + "-" + l.ID[max(0, len(l.ID)-suffixLength):]
}
