package cinder

import (
	"errors"
	"net/http"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type defaultTypeView struct {
	Project string `json:"project_id"`
	Type    string `json:"volume_type_id"`
}

// isProjectDefault rejects a document that a member has written under another ID.
func isProjectDefault(d resource.Document[string]) bool {
	return d.GetId() == resource.ProjectDefaultID(d.GetProject())
}

func listDefaultTypes(r *rest.Request) (rest.Response, error) {
	docs, err := resource.ProjectDefaults.List(r, rest.AllProjects)
	if err != nil {
		return rest.Response{}, err
	}
	var views []defaultTypeView
	for _, d := range docs {
		if isProjectDefault(d) {
			views = append(views, defaultTypeView{d.GetProject(), d.Value})
		}
	}
	return rest.OK("default_types", views)
}

func showDefaultType(r *rest.Request) (rest.Response, error) {
	d, err := resource.ProjectDefaults.Get(r, resource.ProjectDefaultID(r.Param("project")))
	switch {
	case errors.Is(err, cairn.ErrNotFound):
		return rest.Response{}, rest.NotFound("project %.80q: has no default type of its own", r.Param("project"))
	case err != nil:
		return rest.Response{}, err
	}
	return rest.OK("default_type", defaultTypeView{d.GetProject(), d.Value})
}

func setDefaultType(r *rest.Request) (rest.Response, error) {
	var body struct {
		Type string `json:"volume_type"`
	}
	if err := r.DecodeKey("default_type", &body); err != nil {
		return rest.Response{}, err
	}
	if body.Type == "" {
		return rest.Response{}, rest.BadRequest("volume_type: is missing")
	}
	t, err := resource.FindType(r, cairn.FormatBlock, body.Type)
	if err != nil {
		return rest.Response{}, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	}
	project := r.Param("project")
	id := resource.ProjectDefaultID(project)
	old, err := resource.ProjectDefaults.Get(r, id)
	if err != nil && !errors.Is(err, cairn.ErrNotFound) && !errors.Is(err, resource.ErrUnreadable) {
		return rest.Response{}, err
	}
	if _, err := resource.ProjectDefaults.Put(r, &pb.Document{Id: id, Project: project, Version: old.GetVersion()}, t.GetId()); err != nil {
		return rest.Response{}, err
	}
	return rest.OK("default_type", defaultTypeView{project, t.GetId()})
}

func unsetDefaultType(r *rest.Request) (rest.Response, error) {
	return rest.Empty(http.StatusNoContent, ignoreNotFound(resource.ProjectDefaults.Delete(r, resource.ProjectDefaultID(r.Param("project")))))
}
