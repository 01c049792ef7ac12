package resource

import (
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	statusUnplaced = "unplaced"
	requestIDKey   = "openstack/request-id"
	// publicReasonKey has the reason of an unplaced share if members may read it.
	publicReasonKey = "openstack/reason"
)

// IsUnplaced reports whether a share is only the record of a request that no pool could accept. It
// has no replicas.
func IsUnplaced(s *pb.Share) bool { return s.GetStatus() == statusUnplaced }

// CreateShare creates a share or volume of the type t. If no pool fits, it returns an unplaced one.
func CreateShare(r *rest.Request, t *pb.ShareType, request *pb.CreateShareRequest) (*pb.Share, error) {
	request.Type = t.GetName()
	response, err := r.Shares.CreateShare(r.Context(), request)
	if !rest.IsPlacementError(err) {
		return response.GetShare(), err
	}
	return recordUnplaced(r, t, request, err)
}

// RecordUnplaced returns a new unplaced share, for a cause that the project's members may read.
func RecordUnplaced(r *rest.Request, t *pb.ShareType, request *pb.CreateShareRequest, cause error) (*pb.Share, error) {
	annotateRequest(request, publicReasonKey, cause.Error())
	return recordUnplaced(r, t, request, cause)
}

func recordUnplaced(r *rest.Request, t *pb.ShareType, request *pb.CreateShareRequest, cause error) (*pb.Share, error) {
	if err := CheckQuota(r, &pb.Share{Project: request.GetProject(), Creator: r.Caller.User, TypeId: t.GetId(), Format: t.GetFormat()}, request.GetSize()); err != nil {
		return nil, err
	}
	return putUnplaced(r, t, request, cause, false)
}

// CheckQuota returns an error if growing a share to a size exceeds a quota. A new share has the
// size 0. Cairn reports a lack of capacity before it checks all quotas, but OpenStack's clients
// expect the opposite order.
func CheckQuota(r *rest.Request, s *pb.Share, size int64) error {
	growth, count := size-s.GetSize(), 1-min(s.GetSize(), 1)
	needs := map[cairn.QuotaResource]int64{cairn.QuotaShares: count, cairn.QuotaSize: growth, cairn.QuotaLogicalSize: growth, cairn.QuotaMaxShareSize: size}
	if s.GetFormat() == string(cairn.FormatBlock) {
		needs = map[cairn.QuotaResource]int64{cairn.QuotaVolumes: count, cairn.QuotaVolumeSize: growth, cairn.QuotaVolumeTotalSize: growth, cairn.QuotaMaxVolumeSize: size}
	}
	quotas, err := GetQuotas(r, s.GetProject(), "")
	for key, l := range quotas.limits {
		applies := (key.User == "" || key.User == s.GetCreator()) && (key.TypeID == "" || key.TypeID == s.GetTypeId())
		if need := needs[key.Resource]; applies && need > 0 && l.GetLimit() != cairn.Unlimited && need > l.GetLimit()-l.GetUsed() {
			return fmt.Errorf("project %s: the request exceeds the limit %s; an administrator can raise it: %w", s.GetProject(), key.Resource, cairn.ErrQuota)
		}
	}
	return err
}

// RecordFailedAdoption returns a new unplaced share in the status "manage_error".
func RecordFailedAdoption(r *rest.Request, t *pb.ShareType, request *pb.CreateShareRequest, cause error) (*pb.Share, error) {
	return putUnplaced(r, t, request, cause, true)
}

func putUnplaced(r *rest.Request, t *pb.ShareType, request *pb.CreateShareRequest, cause error, adoption bool) (*pb.Share, error) {
	request.Type = t.GetName()
	annotateRequest(request, requestIDKey, r.ID)
	response, err := r.Shares.RecordUnplacedShare(r.Context(), &pb.RecordUnplacedShareRequest{
		Project: request.GetProject(), Attributes: request, Reason: cause.Error(), Adoption: adoption,
	})
	return response.GetShare(), err
}

func annotateRequest(request *pb.CreateShareRequest, key, value string) {
	if request.Annotations == nil {
		request.Annotations = map[string]string{}
	}
	request.Annotations[key] = value
}

// GetShareOrUnplaced is like GetShare, but also finds unplaced shares.
func GetShareOrUnplaced(r *rest.Request, format cairn.Format, request *pb.GetShareRequest) (*pb.Share, error) {
	request.Unplaced = true
	share, err := GetShare(r, format, request)
	if errors.Is(err, cairn.ErrNotFound) {
		return nil, notFound(string(KindOf(format)), request.GetShare())
	}
	return share, err
}

// ListSharesAndUnplaced is like ListShares, but includes the unplaced shares of the request's
// project and format.
func ListSharesAndUnplaced(r *rest.Request, request *pb.ListSharesRequest) ([]*pb.Share, error) {
	shares, err := ListShares(r, request)
	if err != nil || request.GetDeleted() {
		return shares, err
	}
	unplaced, err := ListShares(r, &pb.ListSharesRequest{Project: request.GetProject(), Format: request.GetFormat(), Unplaced: true})
	return append(shares, unplaced...), err
}

// UpdateShare changes a share. It sets the share of the request.
func UpdateShare(r *rest.Request, s *pb.Share, request *pb.UpdateShareRequest) (*pb.Share, error) {
	request.Share = s.GetId()
	response, err := r.Shares.UpdateShare(r.Context(), request)
	return response.GetShare(), err
}

// AnnotateShare changes the annotations of a share.
func AnnotateShare(r *rest.Request, s *pb.Share, set map[string]string, remove ...string) error {
	_, err := r.Annotations.Annotate(r.Context(), &pb.AnnotateRequest{Id: s.GetId(), Set: set, Remove: remove})
	return err
}

// ResetShare is Reset for a share.
func (d Display) ResetShare(r *rest.Request, s *pb.Share, value string) error {
	return d.Reset(r, s.GetId(), value)
}

// DeleteShare deletes a share. It sets the share of the request.
func DeleteShare(r *rest.Request, s *pb.Share, request *pb.DeleteShareRequest) error {
	request.Share = s.GetId()
	_, err := r.Shares.DeleteShare(r.Context(), request)
	// An unplaced share is a document until all nodes are upgraded.
	if errors.Is(err, cairn.ErrUpgrade) && IsUnplaced(s) && Documents[any]("openstack.unplaced-"+KindOf(formatOfShare(s))).Delete(r, s.GetId()) == nil {
		return nil
	}
	return err
}
