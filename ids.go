package cairn

import (
	"fmt"
	"strings"
)

// Resource IDs are UUIDv7 strings. The API server generates them; the state machine never does.
type (
	ClusterID  string
	NodeID     string
	ShareID    string
	ReplicaID  string
	SnapshotID string
	RuleID     string
	TaskID     string
	TokenID    string
	GroupID    string
	// GroupSnapshotID identifies a snapshot of an entire group.
	GroupSnapshotID string
	// TypeID identifies a share type. See ShareType.ID.
	TypeID string
	// GroupTypeID identifies a group type.
	GroupTypeID string
	// ShareNetworkID identifies a share network.
	ShareNetworkID string
	// SubnetID identifies a subnet of a share network.
	SubnetID string
	// ShareServerID identifies a share server.
	ShareServerID string
	// SecurityServiceID identifies a security service.
	SecurityServiceID string
	// ProjectID is a name that the operator chooses, not a UUID.
	ProjectID string
	// PoolID has the form "<node ID>/<pool name>". See MakePoolID.
	PoolID string
)

// DefaultProject is used for requests that do not specify a project.
const DefaultProject ProjectID = "default"

// The built-in share types. Every cluster starts with DefaultType. VolumeType is created when the
// first pool that supports volumes is registered.
const (
	DefaultType = "default"
	VolumeType  = "volume"
)

// MakePoolID returns the ID of the named pool on a node.
func MakePoolID(node NodeID, pool string) PoolID { return PoolID(string(node) + "/" + pool) }

// Split returns the node ID and the pool name.
func (p PoolID) Split() (NodeID, string) {
	node, name, _ := strings.Cut(string(p), "/")
	return NodeID(node), name
}

// Kind is a resource type, such as "share" in "share/backups".
type Kind string

// The resource kinds that appear in events, errors and CLI commands.
const (
	KindCluster       Kind = "cluster"
	KindNode          Kind = "node"
	KindPool          Kind = "pool"
	KindType          Kind = "type"
	KindShare         Kind = "share"
	KindVolume        Kind = "volume"
	KindReplica       Kind = "replica"
	KindSnapshot      Kind = "snapshot"
	KindGroup         Kind = "group"
	KindGroupSnapshot Kind = "groupsnapshot"
	KindGroupType     Kind = "grouptype"
	KindBackup        Kind = "backup"
	KindRule          Kind = "access"
	KindTask          Kind = "task"
	KindQuota         Kind = "quota"
	KindToken         Kind = "token"
	KindUser          Kind = "user"
	KindProject       Kind = "project"
	KindAPIToken      Kind = "apitoken"
	KindDocument      Kind = "document"
	KindProtocol      Kind = "protocol"
	KindRepository    Kind = "repository"
	KindAlert         Kind = "alert"

	KindShareNetwork    Kind = "share-network"
	KindSubnet          Kind = "subnet"
	KindSegmentRange    Kind = "segment-range"
	KindAddressRange    Kind = "address-range"
	KindShareServer     Kind = "share-server"
	KindSecurityService Kind = "security-service"
)

// Ref identifies a resource in messages and events by its kind, its ID and, if it has one, its
// name.
type Ref struct {
	Kind Kind
	ID   string
	Name string
}

// String formats the reference as "kind/name", or as "kind/ID" if the resource has no name.
func (r Ref) String() string {
	if r.Name != "" {
		return fmt.Sprintf("%s/%s", r.Kind, r.Name)
	}
	return fmt.Sprintf("%s/%s", r.Kind, r.ID)
}
