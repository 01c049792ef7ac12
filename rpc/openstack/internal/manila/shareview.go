package manila

import (
	"cmp"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type shareView struct {
	ID              string            `json:"id"`
	Name            rest.Nullable     `json:"name" key:"display_name"`
	Description     rest.Nullable     `json:"description" key:"display_description"`
	Links           []rest.Link       `json:"links"`
	Size            int64             `json:"size"`
	Status          string            `json:"status"`
	Protocol        string            `json:"share_proto"`
	Project         string            `json:"project_id"`
	Zone            rest.Nullable     `json:"availability_zone" key:"availability_zone_id"`
	CreatedAt       rest.Time         `json:"created_at" key:"updated_at"`
	Snapshot        rest.Nullable     `json:"snapshot_id"`
	Network         rest.Nullable     `json:"share_network_id"`
	Metadata        map[string]string `json:"metadata"`
	Public          bool              `json:"is_public"`
	Type            string            `json:"share_type"`
	VolumeType      string            `json:"volume_type"`
	TypeID          string            `key:"share_type_id"`
	Host            rest.Nullable     `json:"host" admin:"true"`
	Server          rest.Nullable     `json:"share_server_id" admin:"true"`
	Location        rest.Nullable     `json:"export_location" before:"9"`
	Locations       []string          `json:"export_locations" before:"9"`
	Snapshots       bool              `json:"snapshot_support" since:"2"`
	TaskState       rest.Nullable     `json:"task_state" since:"5"`
	TypeName        string            `json:"share_type_name" since:"6"`
	AccessStatus    string            `json:"access_rules_status" since:"10"`
	Replication     rest.Nullable     `json:"replication_type" since:"11"`
	HasReplicas     bool              `json:"has_replicas" since:"11"`
	User            rest.Nullable     `json:"user_id" since:"16"`
	Clones          bool              `json:"create_share_from_snapshot_support" since:"24"`
	Reverts         bool              `json:"revert_to_snapshot_support" since:"27"`
	Group           rest.Nullable     `json:"share_group_id" since:"31"`
	GroupSnapshot   rest.Nullable     `json:"source_share_group_snapshot_member_id" since:"31"`
	MountsSnapshots bool              `json:"mount_snapshot_support" since:"32"`
	Progress        string            `json:"progress" since:"54"`
	SoftDeleted     bool              `json:"is_soft_deleted" since:"69"`
	PurgeAt         rest.Time         `json:"scheduled_to_be_deleted_at" since:"69"`
}

// newShareView converts a share. t is nil if the caller cannot see the share's type.
func newShareView(r *rest.Request, s *pb.Share, t *pb.ShareType) shareView {
	specs, typeName := t.GetSpecs(), s.GetType()
	if t != nil {
		typeName = resource.TypeName(t)
	}
	v := shareView{
		ID: s.GetId(), Name: rest.Nullable(resource.DisplayName(s.GetName(), s.DisplayName)), Description: rest.Nullable(s.GetDescription()),
		Links: r.Links("shares", s.GetId()), Size: resource.GiB(s.GetSize()), Status: shareStatus(s), Protocol: shareProtocolName(s.GetProtocol()),
		Project: s.GetProject(), Zone: rest.Nullable(s.GetZone()), CreatedAt: rest.TimeOf(s.GetCreatedAt()), Snapshot: rest.Nullable(s.GetSourceSnapshot()),
		Metadata: s.GetMetadata(), Public: s.GetPublic(), Type: typeName, VolumeType: typeName, TypeID: s.GetTypeId(), TypeName: typeName,
		Snapshots: specs["snapshot_support"] == "true", Clones: specs["create_share_from_snapshot_support"] == "true",
		Reverts: specs["revert_to_snapshot_support"] == "true", MountsSnapshots: specs["mount_snapshot_support"] == "true",
		TaskState: rest.Nullable(shareTaskState(s)), AccessStatus: shareAccessStatus(r, s), Replication: rest.Nullable(resource.ManilaReplicationType(t)),
		HasReplicas: hasAddedReplicas(s, t), User: rest.Nullable(s.GetCreator()), Group: rest.Nullable(s.GetGroupId()), Progress: shareProgress(s.GetStatus()),
		Network: rest.Nullable(s.GetNetworkId()), Server: rest.Nullable(s.GetServerId()),
	}
	if s.GetAnnotations()[resource.SourceGroupSnapshotKey] != "" {
		v.GroupSnapshot, v.Snapshot = v.Snapshot, ""
	}
	if r.Version >= 6 {
		v.Type = s.GetTypeId()
	}
	if len(s.GetReplicas()) > 0 {
		v.Host, v.Zone = rest.Nullable(shareHost(s)), rest.Nullable(resource.AvailabilityZone(s.GetZone()))
	}
	if r.Version < 9 {
		v.Location, v.Locations = sharePaths(stableLocations(s, s.GetLocations()))
	}
	if v.SoftDeleted = isSoftDeleted(s); v.SoftDeleted {
		v.PurgeAt = rest.TimeOf(s.GetRestorableUntil())
	}
	return v
}

// shareHost returns the pool of the active replica, or "" if the caller cannot see one.
func shareHost(s *pb.Share) string {
	if len(s.GetReplicas()) == 0 {
		return ""
	}
	return resource.Host(s.GetReplicas()[0].GetNode(), s.GetReplicas()[0].GetPool())
}

func shareProtocolName(protocol string) string {
	if protocol == string(cairn.ProtocolSMB) {
		return "CIFS"
	}
	return strings.ToUpper(protocol)
}

func parseShareProtocol(name string) (string, error) {
	for _, protocol := range cairn.Protocols(cairn.FormatFiles) {
		if strings.EqualFold(name, shareProtocolName(string(protocol))) {
			return string(protocol), nil
		}
	}
	return "", rest.BadRequest("protocol %.40q: want NFS, CIFS or WEBDAV", name)
}

func shareStatusDisplay(s *pb.Share) resource.Display {
	status := resource.ManilaStatus(s)
	switch {
	case isSoftDeleted(s):
		status = "available"
	case isMigrating(s) && (status == "available" || status == "replication_change"):
		status = migrationStatus(s, status)
	case status == string(cairn.StatusRestoring) || status == "creating_from_snapshot":
		status = "creating"
	}
	return resource.Display{Field: "status", Real: status, Basis: s.GetTask().GetId() + s.GetMove().GetId()}
}

// shareStatus returns the status that clients see, which an administrator may have reset.
func shareStatus(s *pb.Share) string { return shareStatusDisplay(s).Value(s.GetAnnotations()) }

func shareAccessStatus(r *rest.Request, s *pb.Share) string {
	if s.GetAccessState() == "syncing" && r.Version < 28 {
		return "out_of_sync"
	}
	return cmp.Or(s.GetAccessState(), "active")
}

func shareProgress(status string) string {
	if status == string(cairn.StatusAvailable) || status == string(cairn.StatusDeleting) || status == "deleted" {
		return "100%"
	}
	return "0%"
}

// shareHasReplicas reports whether a share has a standby, other than the extra replica of a move.
func shareHasReplicas(s *pb.Share) bool {
	n := len(s.GetReplicas())
	if isMoving(s) {
		return n > 2
	}
	for _, replica := range s.GetReplicas() {
		if replica.GetId() == s.GetMove().GetReplica() && s.GetMove().GetState() != string(cairn.TaskSucceeded) {
			n--
		}
	}
	return n > 1
}

// includedReplicas returns the number of replicas that a share has because of its type. t is nil if
// the caller cannot see the type.
func includedReplicas(s *pb.Share, t *pb.ShareType) int {
	if t == nil && s.GetMinCopies() > 0 {
		return max(int(s.GetDesiredReplicas()), len(s.GetReplicas()))
	}
	row := cairn.ShareType{Replication: cairn.ReplicationType(t.GetSpecs()["replication_type"]), Specs: t.GetSpecs()}
	if row.Replication.IsSynchronous() {
		row.Replication = cairn.ReplicationSync
	}
	return row.DefaultReplicas()
}

// hasAddedReplicas reports whether a share has more replicas than its type gives it. Clients delete
// only the replicas that they have created, and a mirrored share cannot give up its last mirror. The
// desired number ignores a replica that the cluster is replacing.
func hasAddedReplicas(s *pb.Share, t *pb.ShareType) bool {
	if !shareHasReplicas(s) {
		return false
	}
	included := includedReplicas(s, t)
	return included == 1 || cmp.Or(int(s.GetDesiredReplicas()), len(s.GetReplicas())) > included
}

// exportPath converts a location to the form in which Manila's clients mount it. A location with a
// port stays a URL, because that form has none.
func exportPath(url string) string {
	location, isSMB := strings.CutPrefix(url, "smb://")
	if host, _, _ := strings.Cut(location, "/"); !isSMB || strings.Contains(host, ":") {
		return url
	}
	return `\\` + strings.ReplaceAll(location, "/", `\`)
}

// stableLocations omits the locations that end in the share's name instead of its ID. Manila's
// clients store a location, and expect it to outlast a rename.
func stableLocations(s *pb.Share, all []*pb.ExportLocation) (stable []*pb.ExportLocation) {
	hasNames := s.GetProtocol() == string(cairn.ProtocolNFS) || s.GetProtocol() == string(cairn.ProtocolSMB)
	for _, l := range all {
		if !hasNames || l.GetPreferred() || strings.HasSuffix(l.GetUrl(), "/"+s.GetId()) {
			stable = append(stable, l)
		}
	}
	return stable
}

func sharePaths(locations []*pb.ExportLocation) (first rest.Nullable, all []string) {
	for _, l := range locations {
		all = append(all, exportPath(l.GetUrl()))
		first = rest.Nullable(all[0])
	}
	return first, all
}
