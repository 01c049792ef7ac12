package resource

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func notFound(what, id string) error {
	return rest.NotFound("%s %.60q: %w", what, id, cairn.ErrNotFound)
}

// FormatOf returns the format of the shares that use a protocol. Manila shows the format "files",
// and Cinder the format "block".
func FormatOf(protocol string) cairn.Format {
	if cairn.Protocol(protocol).Traits().Format == cairn.FormatBlock {
		return cairn.FormatBlock
	}
	return cairn.FormatFiles
}

func formatOfShare(s *pb.Share) cairn.Format {
	if IsUnplaced(s) { // Its protocol may be empty or unknown.
		return cairn.Format(s.GetFormat())
	}
	return FormatOf(s.GetProtocol())
}

// KindOf returns "share" or "volume".
func KindOf(format cairn.Format) cairn.Kind {
	if format == cairn.FormatBlock {
		return cairn.KindVolume
	}
	return cairn.KindShare
}

// GetShare returns the share or volume whose ID is in the request.
func GetShare(r *rest.Request, format cairn.Format, request *pb.GetShareRequest) (*pb.Share, error) {
	if IsID(request.GetShare()) {
		response, err := r.Shares.GetShare(r.Context(), request)
		if err != nil || formatOfShare(response.GetShare()) == format {
			return response.GetShare(), err
		}
	}
	return nil, notFound(string(KindOf(format)), request.GetShare())
}

// ListShares returns all pages of a list of shares or volumes, without cached images.
func ListShares(r *rest.Request, request *pb.ListSharesRequest) ([]*pb.Share, error) {
	all, err := rest.AllPages(func(token string) (*pb.ListSharesResponse, error) {
		request.PageToken = token
		return r.Shares.ListShares(r.Context(), request)
	}, (*pb.ListSharesResponse).GetShares)
	return slices.DeleteFunc(all, func(s *pb.Share) bool { return isImageCache(s.GetProject()) }), err
}

func isImageCache(project string) bool { return project == string(cairn.ImageCacheProject) }

// GetSnapshot returns a snapshot of a share or volume by its ID.
func GetSnapshot(r *rest.Request, format cairn.Format, id string) (*pb.Snapshot, error) {
	if IsID(id) {
		response, err := r.Snapshots.GetSnapshot(r.Context(), &pb.GetSnapshotRequest{Snapshot: id})
		if err != nil || FormatOf(response.GetSnapshot().GetProtocol()) == format {
			return response.GetSnapshot(), err
		}
	}
	return nil, notFound("snapshot", id)
}

// ListSnapshots returns all pages of a list of snapshots, without those of the other format.
func ListSnapshots(r *rest.Request, format cairn.Format, request *pb.ListSnapshotsRequest) ([]*pb.Snapshot, error) {
	all, err := rest.AllPages(func(token string) (*pb.ListSnapshotsResponse, error) {
		request.PageToken = token
		return r.Snapshots.ListSnapshots(r.Context(), request)
	}, (*pb.ListSnapshotsResponse).GetSnapshots)
	return slices.DeleteFunc(all, func(s *pb.Snapshot) bool { return FormatOf(s.GetProtocol()) != format || isImageCache(s.GetProject()) }), err
}

// FindZone returns the zone that restricts a placement to an availability zone. The result is
// empty, which is no restriction, if the name is empty or is that of the nodes without a zone.
func FindZone(r *rest.Request, name string) (string, error) {
	if name == "" {
		return "", nil
	}
	response, err := r.Cluster.ListZones(r.Context(), &pb.ListZonesRequest{})
	if err != nil {
		return "", err
	}
	for _, zone := range slices.Backward(response.GetZones()) {
		if AvailabilityZone(zone.GetName()) == name {
			return zone.GetName(), nil
		}
	}
	return "", notFound("availability zone", name)
}

// Wait returns a task when it has ended or is blocked, or after 20 seconds. It is for operations
// that OpenStack's clients expect to be complete when the response arrives.
func Wait(r *rest.Request, task *pb.Task) (*pb.Task, error) {
	if task.GetState() != string(cairn.TaskRunning) {
		return task, nil
	}
	response, err := r.Tasks.WaitTask(r.Context(), &pb.WaitTaskRequest{Id: task.GetId()})
	return response.GetTask(), err
}

// WithSnapshot returns a handler that passes the snapshot of the path to handle.
func WithSnapshot(format cairn.Format, handle func(*rest.Request, *pb.Snapshot) (rest.Response, error)) rest.Handler {
	return rest.With("snapshot", func(r *rest.Request, id string) (*pb.Snapshot, error) { return GetSnapshot(r, format, id) }, handle)
}
