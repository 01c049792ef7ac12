package takeover

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strconv"

	"github.com/cairn-storage/cairn"
)

type manilaShare struct {
	Labels
	Project     string `json:"project_id"`
	Host        string `json:"host"`
	Type        string `json:"share_type_name"`
	Group       string `json:"share_group_id"`
	Size        int64  `json:"size"`
	Protocol    string `json:"share_proto"`
	Server      string `json:"share_server_id"`
	TaskState   string `json:"task_state"`
	IsPublic    bool   `json:"is_public"`
	SoftDeleted bool   `json:"is_soft_deleted"`
}

// manilaInstance is an instance of a share or of a snapshot. The ZFS driver names its datasets and
// snapshots after these.
type manilaInstance struct {
	ID       string `json:"id"`
	Share    string `json:"share_id"`
	Snapshot string `json:"snapshot_id"`
}

type manilaSnapshot struct {
	Snapshot
	Share string `json:"share_id"`
}

const recycleBinMinor = 69

func manilaSpec() serviceSpec {
	return serviceSpec{
		catalogType: "shared-file-system", major: 2, minMinor: 45, maxMinor: 73,
		pageQuery: func(n int, _ string) (string, string) { return "offset", strconv.Itoa(n) },
	}
}

// ReadManila lists the shares of all projects. It reads the access rules only of the shares on the
// given hosts.
func ReadManila(ctx context.Context, cloud Cloud, hosts []string) (*Source, error) {
	return cloud.read(ctx, manilaSpec(), func(s *service, source *Source) (err error) {
		source.Format = cairn.FormatFiles
		source.reread = func(ctx context.Context, r *Resource) (*Resource, error) {
			share, err := get[manilaShare](ctx, s, "shares/"+url.PathEscape(r.ID), nil, "share")
			return share.resource([]string{r.ObjectID}), err
		}
		if source.IsRunning, err = s.listBackends(ctx, "services", "manila-share"); err != nil {
			return err
		}
		if source.Resources, err = s.listShares(ctx); err != nil {
			return err
		}
		snapshots, err := s.listShareSnapshots(ctx)
		if err != nil {
			return err
		}
		for _, r := range source.Resources {
			r.Snapshots = oldestFirst(snapshots[r.ID])
			if r.Obstacle == "" && slices.Contains(hosts, r.Host) {
				if r.Rules, err = get[[]Rule](ctx, s, "share-access-rules", url.Values{"share_id": {r.ID}}, "access_list"); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

func (s *service) listShares(ctx context.Context) (resources []*Resource, err error) {
	shares, err := listDetails[manilaShare](ctx, s, manilaSpec(), "shares", nil)
	if err != nil {
		return nil, err
	}
	if s.minor >= recycleBinMinor {
		deleted, err := listDetails[manilaShare](ctx, s, manilaSpec(), "shares", url.Values{"is_soft_deleted": {"true"}})
		if err != nil {
			return nil, err
		}
		shares = append(shares, deleted...)
	}
	all, err := get[[]manilaInstance](ctx, s, "share_instances", nil, "share_instances")
	instances := map[string][]string{}
	for _, i := range all {
		instances[i.Share] = append(instances[i.Share], i.ID)
	}
	for _, share := range shares {
		resources = append(resources, share.resource(instances[share.ID]))
	}
	return resources, err
}

func (s manilaShare) resource(instances []string) *Resource {
	r := &Resource{
		Labels: s.Labels, Project: s.Project, Host: s.Host, Type: s.Type, Group: s.Group, Size: s.Size * gib, Protocol: cairn.ProtocolNFS, IsPublic: s.IsPublic,
	}
	switch {
	case s.SoftDeleted:
		r.Obstacle = "is in Manila's recycle bin; restore it to take it over"
	case s.Protocol != "NFS" || s.Server != "":
		r.Obstacle = "is not a share of the ZFS driver, which has only NFS and no share servers"
	case !slices.Contains([]string{"", "migration_success", "migration_error", "migration_cancelled"}, s.TaskState):
		r.Obstacle = fmt.Sprintf("is being migrated (%.40s); complete the migration first", s.TaskState)
	case len(instances) != 1:
		r.Obstacle = fmt.Sprintf("has %d instances; only a share without replicas can be taken over", len(instances))
	default:
		r.ObjectID = instances[0]
	}
	return r
}

// listShareSnapshots returns the snapshots by the ID of their share.
func (s *service) listShareSnapshots(ctx context.Context) (map[string][]Snapshot, error) {
	all, err := listDetails[manilaSnapshot](ctx, s, manilaSpec(), "snapshots", nil)
	if err != nil {
		return nil, err
	}
	list, err := get[[]manilaInstance](ctx, s, "snapshot-instances", nil, "snapshot_instances")
	instances := map[string][]string{}
	for _, i := range list {
		instances[i.Snapshot] = append(instances[i.Snapshot], i.ID)
	}
	snapshots := map[string][]Snapshot{}
	for _, one := range all {
		// The driver uses the snapshot's own ID if the share had replicas at the time.
		one.ObjectIDs = append(instances[one.ID], one.ID)
		snapshots[one.Share] = append(snapshots[one.Share], one.Snapshot)
	}
	return snapshots, err
}
