package takeover

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Cluster is Cairn's API.
type Cluster struct {
	Shares    pb.ShareServiceClient
	Snapshots pb.SnapshotServiceClient
	Access    pb.AccessServiceClient
	Pools     pb.PoolServiceClient
	Types     pb.TypeServiceClient
	Quotas    pb.QuotaServiceClient
	Projects  pb.ProjectServiceClient
	Tasks     pb.TaskServiceClient
	WaitFor   func(ctx context.Context, request, response proto.Message, progress func(*pb.Task)) (*pb.Task, error)
}

// NewCluster returns the API of a client.
func NewCluster(c *client.Client) Cluster {
	return Cluster{c.Shares(), c.Snapshots(), c.Access(), c.Pools(), c.Types(), c.Quotas(), c.Projects(), c.Tasks(), c.WaitFor}
}

// state is the part of the cluster that a plan depends on.
type state struct {
	pools  map[string]*pool // by the old host
	types  []*pb.ShareType
	shares map[string]*pb.Share // by ID, including the recycle bin
	quotas map[string]*pb.Quota // by project
}

// pool is a pool with its unmanaged objects.
type pool struct {
	*pb.Pool
	// objects has each object under the UUIDs in its name.
	objects map[string][]*pb.PoolObject
	// prefixes are what may precede the UUID in the name of a resource's data.
	prefixes []string
}

func newPool(p *pb.Pool, objects []*pb.PoolObject, extraPrefixes []string) *pool {
	uuids := regexp.MustCompile(`[0-9a-f]{8}([-_][0-9a-f]{4}){3}[-_][0-9a-f]{12}`)
	index := map[string][]*pb.PoolObject{}
	for _, o := range objects {
		for _, id := range uuids.FindAllString(o.GetName(), -1) {
			if id = strings.ReplaceAll(id, "_", "-"); o.GetOrphan() == nil {
				index[id] = append(index[id], o)
			}
		}
	}
	return &pool{p, index, append([]string{"volume-", "_snapshot-", "manila_share_", "manila_share_snapshot_"}, extraPrefixes...)}
}

// cutID returns the prefix of a name that ends with the UUID. Manila writes it with underscores.
func cutID(name, id string) (prefix string, ok bool) {
	if prefix, ok = strings.CutSuffix(name, id); ok {
		return prefix, true
	}
	return strings.CutSuffix(name, strings.ReplaceAll(id, "-", "_"))
}

// findObject returns the only accepted object whose name is a known prefix and one of the IDs. Any
// other name may be that of an outdated copy. Prefixes are not inferred from the pool, because such
// copies are all that remains there after the first run.
func (p *pool) findObject(accept func(*pb.PoolObject) bool, ids ...string) (*pb.PoolObject, error) {
	var found, similar []*pb.PoolObject
	for _, id := range ids {
		for _, o := range p.objects[id] {
			switch prefix, ok := cutID(o.GetName(), id); {
			case !accept(o):
			// LVM pools list the _snapshot-X of a managed volume as snapshot-X.
			case ok && (slices.Contains(p.prefixes, prefix) || o.GetShare() != "" && slices.Contains(p.prefixes, "_"+prefix)):
				found = append(found, o)
			default:
				similar = append(similar, o)
			}
		}
	}
	switch {
	case len(found) == 0 && len(similar) > 0:
		return nil, fmt.Errorf("pool %s has only %s, which may be a copy; if it is the data, give it the driver's default name, or pass the driver's --prefix",
			p.GetName(), similar[0].GetName())
	case len(found) == 0:
		return nil, fmt.Errorf("pool %s has no unmanaged object with %s in its name", p.GetName(), ids[0])
	case len(found) > 1:
		return nil, fmt.Errorf("pool %s has both %s and %s; rename the one that is not the data", p.GetName(), found[0].GetName(), found[1].GetName())
	case found[0].GetUnfit() != "":
		return nil, fmt.Errorf("object %s: %s", found[0].GetName(), found[0].GetUnfit())
	}
	return found[0], nil
}

// readPools returns the pools by the old host. Hosts with the same pool get the same value.
func (c Cluster) readPools(ctx context.Context, o Options) (map[string]*pool, error) {
	byName, byHost := map[string]*pool{}, map[string]*pool{}
	for host, name := range o.Hosts {
		if byName[name] == nil {
			objects, err := allPages(func(token string) (*pb.ListPoolObjectsResponse, error) {
				return c.Pools.ListPoolObjects(ctx, &pb.ListPoolObjectsRequest{Pool: name, PageSize: pageSize, PageToken: token})
			}, (*pb.ListPoolObjectsResponse).GetObjects)
			if err != nil {
				return nil, err
			}
			response, err := c.Pools.GetPool(ctx, &pb.GetPoolRequest{Pool: name})
			if err != nil {
				return nil, err
			}
			byName[name] = newPool(response.GetPool(), objects, o.Prefixes)
		}
		byHost[host] = byName[name]
	}
	return byHost, nil
}

func (c Cluster) readState(ctx context.Context, source *Source, pools map[string]*pool) (*state, error) {
	types, err := c.Types.ListTypes(ctx, &pb.ListTypesRequest{})
	if err != nil {
		return nil, err
	}
	s := &state{pools: pools, types: types.GetTypes(), shares: map[string]*pb.Share{}, quotas: map[string]*pb.Quota{}}
	for _, deleted := range []bool{false, true} {
		shares, err := allPages(func(token string) (*pb.ListSharesResponse, error) {
			return c.Shares.ListShares(ctx, &pb.ListSharesRequest{Project: "*", Format: string(source.Format), Deleted: deleted, PageToken: token})
		}, (*pb.ListSharesResponse).GetShares)
		if err != nil {
			return nil, err
		}
		for _, share := range shares {
			s.shares[share.GetId()] = share
		}
	}
	for _, r := range source.Resources {
		if pools[r.Host] != nil && s.quotas[r.Project] == nil && cairn.CheckName("project", r.Project) == nil {
			response, err := c.Quotas.GetQuota(ctx, &pb.GetQuotaRequest{Project: r.Project})
			if err != nil {
				return nil, err
			}
			s.quotas[r.Project] = response.GetQuota()
		}
	}
	return s, nil
}

func allPages[R interface{ GetNextPageToken() string }, T any](list func(token string) (R, error), items func(R) []T) (all []T, err error) {
	for token := ""; ; {
		page, err := list(token)
		if err != nil {
			return nil, err
		}
		all = append(all, items(page)...)
		if token = page.GetNextPageToken(); token == "" {
			return all, nil
		}
	}
}
