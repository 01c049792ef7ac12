package manila

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const shareAction = "POST /shares/{share}/action"

func shareRoutes() []rest.Route {
	return slices.Concat([]rest.Route{
		{Pattern: "POST /shares", Handle: createShare},
		{Pattern: "GET /shares", Handle: listShares([]string{"id", "name", "links"})},
		{Pattern: "GET /shares/detail", Handle: listShares(nil)},
		{Pattern: "GET /shares/{share}", Handle: showShare},
		{Pattern: "PUT /shares/{share}", Handle: updateShare},
		{Pattern: "DELETE /shares/{share}", Handle: deleteShare},
		{Pattern: shareAction, Action: "soft_delete", Since: 69, Handle: softDeleteShare},
		{Pattern: shareAction, Action: "restore", Since: 69, Handle: restoreShare},
	},
		withLegacyAction(rest.Route{Pattern: shareAction, Action: "extend", Handle: extendShare}),
		withLegacyAction(rest.Route{Pattern: shareAction, Action: "shrink", Handle: shrinkShare}),
		withLegacyAction(rest.Route{Pattern: shareAction, Action: "reset_status", Admin: true, Handle: resetShareStatus}),
		withLegacyAction(rest.Route{Pattern: shareAction, Action: "force_delete", Admin: true, Handle: forceDeleteShare}),
		shareMetadataRoutes(), shareManageRoutes(), shareInstanceRoutes(), shareLocationRoutes(), migrationRoutes(), messageRoutes(),
	)
}

// withLegacyAction returns an action, and the name with "os-" that it has before microversion 2.7.
func withLegacyAction(route rest.Route) []rest.Route {
	legacy := route
	legacy.Action, legacy.Before, route.Since = "os-"+route.Action, 7, 7
	return []rest.Route{legacy, route}
}

// softDeletedKey marks the shares in Cairn's recycle bin that Manila's clients see. Other deleted
// shares go there too, so that they stay recoverable for as long as their type promises.
const softDeletedKey = "openstack/soft-deleted"

func isSoftDeleted(s *pb.Share) bool {
	return s.GetDeletedAt() != "" && s.GetAnnotations()[softDeletedKey] != ""
}

// findVisibleShare returns a share that the caller can read. It may be unplaced, soft-deleted, or a
// public share of another project.
func findVisibleShare(r *rest.Request, id string) (*pb.Share, error) {
	s, err := resource.GetShareOrUnplaced(r, cairn.FormatFiles, &pb.GetShareRequest{Share: id, Public: true, Deleted: true})
	if s.GetStatus() == "deleted" && !isSoftDeleted(s) {
		return nil, rest.NotFound("share %s: %w", id, cairn.ErrNotFound)
	}
	return s, err
}

// findOwnShare is like findVisibleShare, but rejects the public shares of other projects.
func findOwnShare(r *rest.Request, id string) (*pb.Share, error) {
	s, err := findVisibleShare(r, id)
	if err == nil && s.GetPublic() && !r.Caller.Admin && s.GetProject() != r.Caller.Project {
		return nil, rest.Forbidden("share %s: belongs to another project", id)
	}
	return s, err
}

// findShare returns a share that the caller may operate on. An unplaced share is in the status
// "error".
func findShare(r *rest.Request, id string) (*pb.Share, error) {
	s, err := findOwnShare(r, id)
	if err == nil && isSoftDeleted(s) {
		return nil, rest.Forbidden("share %s: is in the recycle bin; restore it first", id)
	}
	return s, err
}

// checkShareStatus returns an error with the HTTP status code unless the share displays one of the
// allowed statuses.
func checkShareStatus(s *pb.Share, code int, allowed ...string) error {
	if status := shareStatus(s); !slices.Contains(allowed, status) {
		return rest.Errorf(code, "share %s: has the status %.40q, but must be %s", s.GetId(), status, strings.Join(allowed, " or "))
	}
	return nil
}

// shareTypes returns the types that the caller can see, by their IDs.
func shareTypes(r *rest.Request) (map[string]*pb.ShareType, error) {
	types, err := resource.ListTypes(r, cairn.FormatFiles)
	byID := make(map[string]*pb.ShareType, len(types))
	for _, t := range types {
		byID[t.GetId()] = t
	}
	return byID, err
}

// typeOfShare returns nil if the share's type is deleted, or private to other projects.
func typeOfShare(r *rest.Request, s *pb.Share) (*pb.ShareType, error) {
	if !resource.IsID(s.GetTypeId()) {
		return nil, nil
	}
	// The read of the share has already brought this node up to date.
	response, err := r.Types.GetType(r.Context(), &pb.GetTypeRequest{Name: s.GetTypeId(), Read: &pb.Read{Stale: true}})
	if errors.Is(err, cairn.ErrNotFound) {
		return nil, nil
	}
	return response.GetType(), err
}

func respondWithShare(r *rest.Request, s *pb.Share, err error) (rest.Response, error) {
	if err != nil {
		return rest.Response{}, err
	}
	t, err := typeOfShare(r, s)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("share", newShareView(r, s, t))
}

func showShare(r *rest.Request) (rest.Response, error) {
	s, err := findVisibleShare(r, r.Param("share"))
	return respondWithShare(r, s, err)
}

func updateShare(r *rest.Request) (rest.Response, error) {
	var body struct {
		Name        rest.Optional[string] `json:"display_name"`
		Description rest.Optional[string] `json:"display_description"`
		Public      *rest.Bool            `json:"is_public"`
	}
	if err := decodeEntity(r, "share", &body); err != nil {
		return rest.Response{}, err
	}
	s, err := findShare(r, r.Param("share"))
	if err != nil {
		return rest.Response{}, err
	}
	request := &pb.UpdateShareRequest{DisplayName: body.Name.Pointer(), Description: body.Description.Pointer()}
	// Clients repeat the current value, which must not need the right to change it.
	if body.Public != nil && bool(*body.Public) != s.GetPublic() {
		request.Public = (*bool)(body.Public)
	}
	s, err = resource.UpdateShare(r, s, request)
	return respondWithShare(r, s, err)
}

func deleteShare(r *rest.Request) (rest.Response, error) {
	s, err := findOwnShare(r, r.Param("share"))
	if err != nil {
		return rest.Response{}, err
	}
	if group := s.GetGroupId(); group != "" && r.Query.Get("share_group_id") != group {
		return rest.Response{}, rest.BadRequest("share %s: is in a group; to delete it, set share_group_id to %s", s.GetId(), group)
	}
	if err := checkShareStatus(s, http.StatusForbidden, "available", "error"); err != nil {
		return rest.Response{}, err
	}
	return rest.Empty(http.StatusAccepted, removeShare(r, s))
}

func forceDeleteShare(r *rest.Request) (rest.Response, error) {
	s, err := findOwnShare(r, r.Param("share"))
	if err == nil {
		err = removeShare(r, s)
	}
	return rest.Empty(http.StatusAccepted, err)
}

// checkNoAddedReplicas rejects a share that has more replicas than its type gives it.
func checkNoAddedReplicas(r *rest.Request, s *pb.Share) error {
	if !shareHasReplicas(s) {
		return nil
	}
	t, err := typeOfShare(r, s)
	switch n := includedReplicas(s, t); {
	case err != nil || !hasAddedReplicas(s, t):
		return err
	case n > 1:
		return rest.Conflict("share %s: has more than the %d replicas of its type; delete the others first", s.GetId(), n)
	}
	return rest.Conflict("share %s: has replicas; delete them first", s.GetId())
}

// removeShare deletes a share, and erases a soft-deleted one.
func removeShare(r *rest.Request, s *pb.Share) error {
	// A standby on a node that is down stays in the status deleting, and must not block this.
	isRetained := func(r *pb.Replica) bool { return !isActiveReplica(r) && r.GetStatus() != string(cairn.StatusDeleting) }
	if err := checkNoAddedReplicas(r, s); err != nil && slices.ContainsFunc(s.GetReplicas(), isRetained) {
		return err
	}
	// The mark outlasts a restore.
	if s.GetDeletedAt() == "" && s.GetAnnotations()[softDeletedKey] != "" {
		if err := resource.AnnotateShare(r, s, nil, softDeletedKey); err != nil {
			return err
		}
	}
	if s.GetNetworkId() != "" && !resource.IsUnplaced(s) {
		// The mark has no effect until the share is deleted.
		if err := resource.AnnotateShare(r, s, map[string]string{deletedKey: "true"}); err != nil {
			return err
		}
	}
	if err := resource.DeleteShare(r, s, &pb.DeleteShareRequest{Now: isSoftDeleted(s), LeaveGroup: s.GetGroupId() != ""}); err != nil {
		return rest.Remap(err, http.StatusBadRequest, http.StatusForbidden)
	}
	updateAffinityPeers(r, s, false)
	return nil
}

func softDeleteShare(r *rest.Request) (rest.Response, error) {
	s, err := findShare(r, r.Param("share"))
	if err == nil {
		err = checkShareCanBeRestored(r, s)
	}
	if err == nil {
		// The mark has no effect until the share is deleted.
		err = resource.AnnotateShare(r, s, map[string]string{softDeletedKey: "true"})
	}
	if err == nil {
		err = rest.Remap(resource.DeleteShare(r, s, &pb.DeleteShareRequest{}), http.StatusBadRequest, http.StatusForbidden)
	}
	return rest.Empty(http.StatusAccepted, err)
}

// checkShareCanBeRestored rejects a soft deletion that would erase the share immediately.
func checkShareCanBeRestored(r *rest.Request, s *pb.Share) error {
	if err := checkShareStatus(s, http.StatusForbidden, "available", "error"); err != nil {
		return err
	}
	if err := checkNoAddedReplicas(r, s); err != nil {
		return err
	}
	if s.GetStatus() != string(cairn.StatusAvailable) || s.GetFault().GetCode() == string(cairn.FaultMissing) {
		return rest.Forbidden("share %s: has no data to retain; delete it instead", s.GetId())
	}
	t, err := typeOfShare(r, s)
	if err != nil {
		return err
	}
	if retention, err := cairn.RecycleRetention(t.GetSpecs()); t == nil || err != nil || retention == 0 {
		return rest.Forbidden("share %s: its type offers this project no recycle bin; delete it instead", s.GetId())
	}
	return nil
}

func restoreShare(r *rest.Request) (rest.Response, error) {
	s, err := findOwnShare(r, r.Param("share"))
	if err != nil || !isSoftDeleted(s) {
		return rest.Empty(http.StatusOK, err)
	}
	_, err = r.Shares.RestoreShare(r.Context(), &pb.RestoreShareRequest{Share: s.GetId()})
	return rest.Empty(http.StatusAccepted, err)
}

func extendShare(r *rest.Request) (rest.Response, error) {
	return rest.Empty(http.StatusAccepted, resizeShare(r, false))
}

func shrinkShare(r *rest.Request) (rest.Response, error) {
	return rest.Empty(http.StatusAccepted, resizeShare(r, true))
}

func resizeShare(r *rest.Request, shrink bool) error {
	s, err := findShare(r, r.Param("share"))
	if err != nil {
		return err
	}
	var body struct {
		Size  rest.Int  `json:"new_size"`
		Force rest.Bool `json:"force"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return err
	}
	if bool(body.Force) && r.Version >= 64 && !r.Caller.Admin {
		return rest.Forbidden("force: needs the role admin")
	}
	if err := checkShareStatus(s, http.StatusBadRequest, "available"); err != nil {
		return err
	}
	size, err := resource.Bytes(body.Size)
	if err != nil {
		return err
	}
	// Compare the displayed size, so that a request for it never resizes a share of 1.5 GiB.
	if current := resource.GiB(s.GetSize()); int64(body.Size) == current || shrink != (int64(body.Size) < current) {
		return rest.BadRequest("new_size %d: cannot %s a share of %d GiB to that size", body.Size, strings.TrimPrefix(r.Action, "os-"), current)
	}
	t, err := typeOfShare(r, s)
	if err != nil {
		return err
	}
	if err := resource.CheckTypeSize(t, size); err != nil {
		return err
	}
	_, err = r.Shares.ResizeShare(r.Context(), &pb.ResizeShareRequest{Share: s.GetId(), Size: size, Shrink: shrink})
	if errors.Is(err, cairn.ErrCapacity) {
		err = cmp.Or(resource.CheckQuota(r, s, size), err)
	}
	return quotaErrorOfResize(err)
}

// decodeShareStatus parses the action reset_status of a share or share instance.
func decodeShareStatus(r *rest.Request) (string, error) {
	var body struct {
		Status string `json:"status"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return "", err
	}
	allowed := []string{"available", "creating", "deleting", "error", "error_deleting", "migrating", "migrating_to", "server_migrating"}
	if !slices.Contains(allowed, body.Status) {
		return "", rest.BadRequest("status %.40q: want one of %s", body.Status, strings.Join(allowed, ", "))
	}
	return body.Status, nil
}

func resetShareStatus(r *rest.Request) (rest.Response, error) {
	s, err := findShare(r, r.Param("share"))
	if err != nil {
		return rest.Response{}, err
	}
	status, err := decodeShareStatus(r)
	if err == nil {
		err = shareStatusDisplay(s).ResetShare(r, s, status)
	}
	return rest.Empty(http.StatusAccepted, err)
}
