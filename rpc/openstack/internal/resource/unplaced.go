package resource

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// unplaced is a request for a share or volume that no pool could accept. OpenStack's clients expect
// a resource in the status "error", but Cairn has no share without a replica. The request is
// therefore stored as a document, which the functions of this file present as a share.
type unplaced struct {
	DisplayName string            `json:"display_name"`
	Description string            `json:"description"`
	Protocol    string            `json:"protocol"`
	Type        string            `json:"type"`
	TypeID      string            `json:"type_id"`
	Size        int64             `json:"size"`
	Zone        string            `json:"zone"`
	Snapshot    string            `json:"snapshot"`
	Source      string            `json:"source"`
	Group       string            `json:"group"`
	Network     string            `json:"network"`
	Public      bool              `json:"public"`
	Bootable    bool              `json:"bootable"`
	Metadata    map[string]string `json:"metadata"`
	Annotations map[string]string `json:"annotations"`
	Adoption    bool              `json:"adoption"`
	Reason      string            `json:"reason"`
}

const (
	statusUnplaced = "unplaced"
	requestIDKey   = "openstack/request-id"
	// publicReasonKey has the reason of an unplaced share if members may read it.
	publicReasonKey = "openstack/reason"
)

func unplacedOf(format cairn.Format) Documents[unplaced] {
	return Documents[unplaced]("openstack.unplaced-" + KindOf(format))
}

// IsUnplaced reports whether a share is only the record of a request that no pool could accept. It
// has no replicas, and Cairn's API does not know its ID.
func IsUnplaced(s *pb.Share) bool { return s.GetStatus() == statusUnplaced }

func unplacedShare(format cairn.Format, d Document[unplaced]) *pb.Share {
	u, status := d.Value, "error"
	if u.Adoption {
		status = "manage_error"
	}
	return &pb.Share{
		Id: d.GetId(), Project: d.GetProject(), Creator: d.GetCreator(), CreatedAt: d.GetCreatedAt(), Format: string(format),
		Status: statusUnplaced, ManilaStatus: status, Fault: &pb.Fault{Code: string(cairn.FaultNoSpace), Message: u.Reason, At: d.GetCreatedAt()},
		DisplayName: &u.DisplayName, Description: u.Description, Protocol: u.Protocol, Type: u.Type, TypeId: u.TypeID, Size: u.Size, Zone: u.Zone,
		SourceSnapshot: u.Snapshot, SourceShare: u.Source, GroupId: u.Group, NetworkId: u.Network, Public: u.Public, Bootable: u.Bootable, Metadata: u.Metadata, Annotations: u.Annotations,
	}
}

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
	request.Annotations = patched(request.GetAnnotations(), map[string]string{publicReasonKey: cause.Error()}, nil)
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
	format := cairn.Format(t.GetFormat())
	d, err := unplacedOf(format).Put(r, &pb.Document{Project: request.GetProject()}, unplaced{
		DisplayName: request.GetDisplayName(), Description: request.GetDescription(), Protocol: request.GetProtocol(),
		Type: t.GetName(), TypeID: t.GetId(), Size: request.GetSize(), Zone: request.GetZone(), Snapshot: request.GetSourceSnapshot(),
		Source: request.GetSourceShare(), Group: request.GetGroup(), Network: request.GetNetwork(), Public: request.GetPublic(), Metadata: request.GetMetadata(),
		Annotations: patched(request.GetAnnotations(), map[string]string{requestIDKey: r.ID}, nil), Adoption: adoption, Reason: cause.Error(),
	})
	if err != nil {
		return nil, err
	}
	return unplacedShare(format, d), nil
}

// GetShareOrUnplaced is like GetShare, but also finds unplaced shares.
func GetShareOrUnplaced(r *rest.Request, format cairn.Format, request *pb.GetShareRequest) (*pb.Share, error) {
	share, missing := GetShare(r, format, request)
	if !errors.Is(missing, cairn.ErrNotFound) {
		return share, missing
	}
	d, err := unplacedOf(format).Get(r, request.GetShare())
	switch {
	case errors.Is(err, cairn.ErrNotFound):
		return nil, notFound(string(KindOf(format)), request.GetShare())
	case err != nil:
		return nil, err
	}
	return unplacedShare(format, d), nil
}

// ListSharesAndUnplaced is like ListShares, but includes the unplaced shares of the request's
// project and format.
func ListSharesAndUnplaced(r *rest.Request, request *pb.ListSharesRequest) ([]*pb.Share, error) {
	shares, err := ListShares(r, request)
	if err != nil || request.GetDeleted() {
		return shares, err
	}
	format := cairn.Format(request.GetFormat())
	docs, err := unplacedOf(format).List(r, request.GetProject())
	for _, d := range docs {
		shares = append(shares, unplacedShare(format, d))
	}
	return shares, err
}

// UpdateShare changes a share, which may be unplaced. It sets the share of the request.
func UpdateShare(r *rest.Request, s *pb.Share, request *pb.UpdateShareRequest) (*pb.Share, error) {
	if request.Share = s.GetId(); !IsUnplaced(s) {
		response, err := r.Shares.UpdateShare(r.Context(), request)
		return response.GetShare(), err
	}
	format := cairn.Format(s.GetFormat())
	d, err := unplacedOf(format).Update(r, s.GetId(), func(d *Document[unplaced]) error {
		u := &d.Value
		assign(&u.DisplayName, request.DisplayName)
		assign(&u.Description, request.Description)
		assign(&u.Public, request.Public)
		assign(&u.Bootable, request.Bootable)
		u.Metadata = patched(u.Metadata, request.GetSetMetadata(), request.GetRemoveMetadata())
		u.Annotations = patched(u.Annotations, request.GetSetAnnotations(), request.GetRemoveAnnotations())
		return nil
	})
	if err != nil {
		return nil, err
	}
	return unplacedShare(format, d), nil
}

// AnnotateShare changes the annotations of a share, which may be unplaced.
func AnnotateShare(r *rest.Request, s *pb.Share, set map[string]string, remove ...string) (err error) {
	if IsUnplaced(s) {
		_, err = UpdateShare(r, s, &pb.UpdateShareRequest{SetAnnotations: set, RemoveAnnotations: remove})
	} else {
		_, err = r.Annotations.Annotate(r.Context(), &pb.AnnotateRequest{Id: s.GetId(), Set: set, Remove: remove})
	}
	return err
}

// ResetShare is like Reset for a share, which may be unplaced.
func (d Display) ResetShare(r *rest.Request, s *pb.Share, value string) error {
	if value == d.Real {
		return AnnotateShare(r, s, nil, d.Key())
	}
	return AnnotateShare(r, s, map[string]string{d.Key(): d.prefix() + value})
}

// DeleteShare deletes a share, which may be unplaced. It sets the share of the request.
func DeleteShare(r *rest.Request, s *pb.Share, request *pb.DeleteShareRequest) error {
	if IsUnplaced(s) {
		return unplacedOf(cairn.Format(s.GetFormat())).Delete(r, s.GetId())
	}
	request.Share = s.GetId()
	_, err := r.Shares.DeleteShare(r.Context(), request)
	return err
}

func assign[T any](field, value *T) {
	if value != nil {
		*field = *value
	}
}

// patched returns a changed copy of a map.
func patched(old, set map[string]string, remove []string) map[string]string {
	result := map[string]string{}
	maps.Copy(result, old)
	maps.DeleteFunc(result, func(key, _ string) bool { return slices.Contains(remove, key) })
	maps.Copy(result, set)
	return result
}
