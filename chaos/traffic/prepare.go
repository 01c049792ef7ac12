package traffic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// shareSize is the size of each share and volume that receives test data.
const shareSize = 64 * mebibyte

// dataProject returns the name of the project (tenant) whose shares receive test data.
func (t *Traffic) dataProject() string { return t.config.Prefix + "-data" }

// quotaProject returns the project whose limits the clients change. It never contains shares.
func (t *Traffic) quotaProject() string { return t.config.Prefix + "-quota" }

// replicatedShareTypeName returns the name of the share type whose standbys are not readable.
func (t *Traffic) replicatedShareTypeName() string { return t.config.Prefix + "-copied" }

// readableStandbyTypeName returns the name of the share type whose standbys are readable.
func (t *Traffic) readableStandbyTypeName() string { return t.config.Prefix + "-readable" }

// volumeTypeName returns the name of the volume's type.
func (t *Traffic) volumeTypeName() string { return t.config.Prefix + "-disks" }

// Readable reports whether clients can read the standbys of a share.
func (t *Traffic) Readable(share *cairnv1.Share) bool {
	return share.GetType() == t.readableStandbyTypeName() && t.config.Replicas > 1
}

func (t *Traffic) createShareTypes(ctx context.Context, admin *client.Client) error {
	types := map[string]string{t.replicatedShareTypeName(): "dr", t.readableStandbyTypeName(): "readable"}
	if t.config.Volume {
		types[t.volumeTypeName()] = "dr"
	}
	for name, replication := range types {
		format := cairn.FormatFiles
		if name == t.volumeTypeName() {
			format = cairn.FormatBlock
		}
		specs := map[string]string{"snapshot_support": "true"}
		if t.config.Replicas > 1 {
			specs["replication_type"], specs["failover"], specs["cairn:replication_interval"] = replication, "auto", "500ms"
		}
		_, err := admin.Types().CreateType(ctx, &cairnv1.CreateTypeRequest{Type: &cairnv1.ShareType{Name: name, Format: string(format), Specs: specs}})
		if err != nil {
			return fmt.Errorf("share type: %w", err)
		}
	}
	return nil
}

// createShares creates the WebDAV shares, about half of them with readable standbys, and the
// optional volume and NFS share. The NFS share's standbys are not readable.
func (t *Traffic) createShares(ctx context.Context, admin *client.Client) error {
	if err := t.createShareTypes(ctx, admin); err != nil {
		return err
	}
	random := rand.New(rand.NewPCG(t.config.Seed, 0xc0))
	randomType := func() string {
		return []string{t.replicatedShareTypeName(), t.readableStandbyTypeName()}[random.IntN(2)]
	}
	for i := range t.config.Shares {
		share, err := t.createShare(ctx, admin, &cairnv1.CreateShareRequest{Name: fmt.Sprintf("share-%d", i), Type: randomType()})
		if err != nil {
			return err
		}
		if err := t.grantWriteAccess(ctx, admin, share); err != nil {
			return err
		}
		t.shares = append(t.shares, share)
	}
	rules, err := t.createShare(ctx, admin, &cairnv1.CreateShareRequest{Name: "rules", Type: randomType()})
	if err != nil {
		return err
	}
	t.rules = rules.ID
	if err := t.createVolume(ctx, admin); err != nil {
		return err
	}
	if err := t.createSynchronousVolume(ctx, admin); err != nil {
		return err
	}
	return t.createNFSShare(ctx, admin)
}

// grantWriteAccess grants write access to a share, by password for WebDAV and by address for NFS.
func (t *Traffic) grantWriteAccess(ctx context.Context, admin *client.Client, share *Share) error {
	request := &cairnv1.AllowAccessRequest{Target: &cairnv1.AccessTarget{Share: share.ID}, Kind: "user", Who: "writer", Level: "rw"}
	if share.Protocol == cairn.ProtocolNFS {
		request.Kind, request.Who = "ip", t.config.NFS.Client
	}
	access, err := admin.Access().AllowAccess(ctx, request)
	if err != nil {
		return fmt.Errorf("access to share %s: %w", share.Name, err)
	}
	share.User, share.Password = "writer", access.GetPassword().GetPassword()
	return nil
}

// createVolume creates the volume if the configuration asks for one.
func (t *Traffic) createVolume(ctx context.Context, admin *client.Client) error {
	if !t.config.Volume {
		return nil
	}
	share, err := t.createShare(ctx, admin, &cairnv1.CreateShareRequest{Name: "volume", Type: t.volumeTypeName(), Protocol: string(cairn.ProtocolNBD)})
	if err == nil {
		t.shares = append(t.shares, share)
	}
	return err
}

// createSynchronousVolume creates the synchronous volume if the configuration asks for one.
func (t *Traffic) createSynchronousVolume(ctx context.Context, admin *client.Client) error {
	if !t.config.SynchronousVolume {
		return nil
	}
	protocol := cairn.ProtocolNBD
	if t.config.UsesNVMe {
		protocol = cairn.ProtocolNVMe
	}
	share, err := t.createShare(ctx, admin, &cairnv1.CreateShareRequest{Name: "mirrored", Type: "mirrored", Protocol: string(protocol)})
	if err == nil {
		share.IsSynchronous, t.shares = true, append(t.shares, share)
	}
	return err
}

// createNFSShare creates the NFS share if the configuration asks for one, and waits until it is
// reachable.
func (t *Traffic) createNFSShare(ctx context.Context, admin *client.Client) error {
	at := t.config.NFS
	if at == nil {
		return nil
	}
	request := &cairnv1.CreateShareRequest{Name: "share-nfs", Type: t.replicatedShareTypeName(), Protocol: string(cairn.ProtocolNFS), ServiceAddress: at.Service}
	if at.IsMirrored {
		request.Type, request.Size = cairn.MirroredShareType, cairn.MinVolumeShareSize
	}
	share, err := t.createShare(ctx, admin, request)
	if err != nil {
		return err
	}
	if err := t.grantWriteAccess(ctx, admin, share); err != nil {
		return err
	}
	t.shares = append(t.shares, share)
	if share.IsOnVolume = at.IsMirrored; share.IsOnVolume {
		return t.addMountedClients(ctx, share)
	}
	endpoints, err := t.Endpoints(ctx, share)
	if err != nil {
		return err
	}
	return local.Await(ctx, "share "+share.Name+" at its service address", func(ctx context.Context) (bool, error) {
		_, err := endpoints[0].List(ctx)
		return err == nil, err
	})
}

// createShare creates a share and waits until all its replicas are in sync.
func (t *Traffic) createShare(ctx context.Context, admin *client.Client, request *cairnv1.CreateShareRequest) (*Share, error) {
	request.Project, request.Size, request.Replicas = t.dataProject(), cmp.Or(request.Size, shareSize), cmp.Or(request.Replicas, int32(t.config.Replicas))
	request.Protocol = cmp.Or(request.Protocol, string(cairn.ProtocolWebDAV))
	resp, err := admin.Shares().CreateShare(ctx, request)
	if err != nil {
		return nil, fmt.Errorf("share: %w", err)
	}
	share := &Share{Name: resp.GetShare().GetName(), ID: resp.GetShare().GetId(), Protocol: cairn.Protocol(request.Protocol)}
	return share, awaitReplicasInSync(ctx, admin, share.ID, int(request.Replicas))
}

// awaitReplicasInSync waits until a share is available and all its replicas are in sync.
func awaitReplicasInSync(ctx context.Context, api *client.Client, share string, replicas int) error {
	return local.Await(ctx, "share "+share+" with all its replicas in sync", func(ctx context.Context) (bool, error) {
		resp, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: share})
		if err != nil {
			return false, err
		}
		inSync := 0
		for _, replica := range resp.GetShare().GetReplicas() {
			if replica.GetState() != "out_of_sync" && replica.GetFault() == nil {
				inSync++
			}
		}
		if status := resp.GetShare().GetManilaStatus(); status != "available" || inSync < replicas {
			return false, fmt.Errorf("is %s with %d of %d replicas in sync", status, inSync, replicas)
		}
		return true, nil
	})
}

// Remove deletes everything that the clients have created, and waits for the deletions to finish.
func (t *Traffic) Remove(ctx context.Context) error {
	api := t.API()
	return local.Await(ctx, "the end of everything called "+t.config.Prefix+"…", func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		left, err := t.removeShares(ctx, api)
		if err != nil || left > 0 {
			return false, err
		}
		return true, t.removeTypesQuotaAndTokens(ctx, api)
	})
}

func (t *Traffic) removeShares(ctx context.Context, api *client.Client) (left int, err error) {
	shares, err := api.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{Project: "*"})
	if err != nil {
		return 0, err
	}
	var errs []error
	if t.group != "" { // Deleting the group also deletes its members.
		_, err := api.Groups().DeleteGroup(ctx, &cairnv1.DeleteGroupRequest{Group: t.group, Members: true, Snapshots: true})
		errs = append(errs, ignoreNotFound(err))
	}
	for _, share := range shares.GetShares() {
		if !strings.HasPrefix(share.GetProject(), t.config.Prefix+"-") {
			continue
		}
		left++
		snapshots, err := api.Snapshots().ListSnapshots(ctx, &cairnv1.ListSnapshotsRequest{Share: share.GetId()})
		errs = append(errs, err)
		for _, snap := range snapshots.GetSnapshots() {
			_, err := api.Snapshots().DeleteSnapshot(ctx, &cairnv1.DeleteSnapshotRequest{Snapshot: snap.GetId()})
			errs = append(errs, err)
		}
		if share.GetFormat() == string(cairn.FormatBlock) {
			_, err := api.Volumes().DetachVolume(ctx, &cairnv1.DetachVolumeRequest{Volume: share.GetId(), Host: attachedHost})
			errs = append(errs, ignoreNotFound(err))
		}
		if len(snapshots.GetSnapshots()) == 0 {
			_, err := api.Shares().DeleteShare(ctx, &cairnv1.DeleteShareRequest{Share: share.GetId()})
			errs = append(errs, err)
		}
	}
	return left, errors.Join(errs...)
}

func (t *Traffic) removeTypesQuotaAndTokens(ctx context.Context, api *client.Client) error {
	var errs []error
	types, err := api.Types().ListTypes(ctx, &cairnv1.ListTypesRequest{})
	errs = append(errs, err)
	for _, kind := range types.GetTypes() {
		if strings.HasPrefix(kind.GetName(), t.config.Prefix+"-") {
			_, err := api.Types().DeleteType(ctx, &cairnv1.DeleteTypeRequest{Name: kind.GetName()})
			errs = append(errs, ignoreNotFound(err))
		}
	}
	unlimited := int64(cairn.Unlimited)
	_, err = api.Quotas().SetQuota(ctx, &cairnv1.SetQuotaRequest{Project: t.quotaProject(), Shares: &unlimited, Bytes: &unlimited})
	errs = append(errs, err)
	tokens, err := api.Nodes().ListNodeTokens(ctx, &cairnv1.ListNodeTokensRequest{})
	errs = append(errs, err)
	for _, token := range tokens.GetTokens() {
		if strings.HasPrefix(token.GetName(), t.config.Prefix+"-") {
			_, err := api.Nodes().DeleteNodeToken(ctx, &cairnv1.DeleteNodeTokenRequest{Id: token.GetId()})
			errs = append(errs, ignoreNotFound(err))
		}
	}
	return errors.Join(errs...)
}

func ignoreNotFound(err error) error {
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}
