package manila

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func shareManageRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "POST /os-share-manage", Before: 7, Admin: true, Handle: manageShare},
		{Pattern: "POST /shares/manage", Since: 7, Admin: true, Handle: manageShare},
		{Pattern: "POST /os-share-unmanage/{share}/unmanage", Before: 7, Admin: true, Handle: unmanageShare},
		{Pattern: shareAction, Action: "unmanage", Since: 7, Admin: true, Handle: unmanageShare},
	}
}

// unmanagedPrefix precedes the ID of an unmanaged share in the name of its object. Export paths end
// with that ID, so the former path identifies the object.
const unmanagedPrefix = "share-"

type shareAdoption struct {
	shareLabels
	Host     string          `json:"service_host"`
	Protocol string          `json:"protocol"`
	Path     json.RawMessage `json:"export_path"`
	Server   string          `json:"share_server_id"`
	Options  struct {
		Size rest.Int `json:"size"`
	} `json:"driver_options"`
}

// objectName returns the last element of the export path, which is a string or an export location.
func (a *shareAdoption) objectName() string {
	var location struct {
		Path string `json:"path"`
	}
	if json.Unmarshal(a.Path, &location.Path) != nil && json.Unmarshal(a.Path, &location) != nil {
		return ""
	}
	path := strings.TrimRight(location.Path, `/\`)
	return path[strings.LastIndexAny(path, `/\`)+1:]
}

func manageShare(r *rest.Request) (rest.Response, error) {
	var a shareAdoption
	if err := decodeEntity(r, "share", &a); err != nil {
		return rest.Response{}, err
	}
	name := a.objectName()
	if name == "" || a.Host == "" || a.Protocol == "" {
		return rest.Response{}, rest.Errorf(http.StatusUnprocessableEntity, "share: want export_path, service_host and protocol")
	}
	backend, err := findShareBackend(r, a.Host)
	if err != nil {
		return rest.Response{}, err
	}
	t, err := resource.FindType(r, cairn.FormatFiles, a.Type)
	if err != nil {
		return rest.Response{}, err
	}
	if r.Version < 49 {
		a.Server = ""
	}
	if err := cmp.Or(checkTypeMatches(t, "share_server_id", a.Server), a.checkServer(r, backend)); err != nil {
		return rest.Response{}, err
	}
	switch _, err := resource.GetShare(r, cairn.FormatFiles, &pb.GetShareRequest{Share: name}); {
	case err == nil:
		return rest.Response{}, rest.Conflict("export_path: belongs to share %s", name)
	case !errors.Is(err, cairn.ErrNotFound):
		return rest.Response{}, err
	}
	request := a.request(r)
	request.Public, request.Protocol = request.GetPublic() && r.Version >= 8, strings.ToLower(a.Protocol)
	s, err := a.adopt(r, backend, t, request)
	// Manila's clients learn from the status that the back end cannot use the path or protocol.
	if status := rest.StatusOf(err); status == http.StatusBadRequest || status == http.StatusNotFound {
		s, err = resource.RecordFailedAdoption(r, t, request, err)
	}
	return respondWithShare(r, s, err)
}

func (a *shareAdoption) checkServer(r *rest.Request, backend resource.Service) error {
	if a.Server == "" {
		return nil
	}
	switch s, err := findServer(r, a.Server); {
	case err != nil:
		return rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	case s.GetNode() != backend.Node.GetName() || s.GetProject() != r.Caller.Project:
		return rest.BadRequest("share server %s: serves only project %s on node %s", s.GetId(), s.GetProject(), s.GetNode())
	default:
		return checkServerStatus(s, http.StatusBadRequest, "active")
	}
}

func (a *shareAdoption) adopt(r *rest.Request, backend resource.Service, t *pb.ShareType, request *pb.CreateShareRequest) (*pb.Share, error) {
	protocol, err := parseShareProtocol(a.Protocol)
	if err != nil {
		return nil, err
	}
	node, pool := backend.Node.GetName(), resource.PoolName(backend.Pool)
	object, err := findShareObject(r, node+"/"+pool, a.objectName())
	if err != nil {
		return nil, err
	}
	size := object.GetSize() // An orphan retains its size.
	if object.GetOrphan() == nil || a.Options.Size != 0 {
		if size, err = resource.Bytes(cmp.Or(a.Options.Size, rest.Int(resource.GiB(size)), 1)); err != nil {
			return nil, err
		}
	}
	response, err := r.Shares.ManageShare(r.Context(), &pb.ManageShareRequest{
		Project: request.GetProject(), Name: request.GetName(), DisplayName: request.DisplayName, Description: request.GetDescription(),
		Public: request.GetPublic(), Node: node, Pool: pool, Object: object.GetName(), Size: size, Type: t.GetName(), Protocol: protocol, Server: a.Server,
	})
	return response.GetShare(), err
}

func findShareObject(r *rest.Request, pool, name string) (*pb.PoolObject, error) {
	objects, err := rest.AllPages(func(token string) (*pb.ListPoolObjectsResponse, error) {
		return r.Pools.ListPoolObjects(r.Context(), &pb.ListPoolObjectsRequest{Pool: pool, PageToken: token})
	}, (*pb.ListPoolObjectsResponse).GetObjects)
	if err != nil {
		return nil, err
	}
	for _, object := range objects {
		switch {
		case object.GetShare() != "" || object.GetName() != name && object.GetName() != unmanagedPrefix+name:
		case object.GetUnfit() != "":
			return nil, rest.BadRequest("object %s: %s", object.GetName(), object.GetUnfit())
		default:
			return object, nil
		}
	}
	return nil, fmt.Errorf("pool %s: has no unmanaged object %.255q: %w", pool, name, cairn.ErrNotFound)
}

func checkUnmanageVersion(r *rest.Request, s *pb.Share) error {
	if s.GetServerId() != "" && r.Version < 49 {
		return rest.Forbidden("share %s: has a share server, so unmanage needs microversion 2.49", s.GetId())
	}
	return nil
}

func unmanageShare(r *rest.Request) (rest.Response, error) {
	s, err := findShare(r, r.Param("share"))
	if err == nil {
		err = cmp.Or(checkUnmanageVersion(r, s), checkNoAddedReplicas(r, s))
	}
	if err == nil {
		err = checkShareStatus(s, http.StatusForbidden, "available", "error", "manage_error", "extending_error", "shrinking_error", "reverting_error")
	}
	switch {
	case err != nil:
	case resource.IsUnplaced(s):
		err = resource.DeleteShare(r, s, &pb.DeleteShareRequest{})
	case s.GetManilaStatus() == "manage_error":
		_, err = r.Tasks.CancelTask(r.Context(), &pb.CancelTaskRequest{Id: s.GetTask().GetId()})
	default:
		_, err = r.Shares.UnmanageShare(r.Context(), &pb.UnmanageShareRequest{Share: s.GetId(), Object: unmanagedPrefix + s.GetId()})
	}
	if err == nil {
		updateAffinityPeers(r, s, false)
	}
	return rest.Empty(http.StatusAccepted, rest.Remap(err, http.StatusBadRequest, http.StatusForbidden))
}
