package openstack

import (
	"net/http"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

const imagePath = "/image"

// newImageService returns an image service that has no images. "openstack volume create" fails
// without one in the catalog, even for an empty volume.
func newImageService(host rest.Host) *rest.Service {
	return &rest.Service{
		Path: imagePath, Roots: []rest.Root{{Path: "/v2"}}, ErrorBody: rest.FaultBody, Host: host,
		Discovery: func(r *rest.Request, _ string) rest.Response {
			version := rest.Object{"id": "v2.0", "status": "CURRENT", "links": []rest.Link{{Rel: "self", Href: r.ServiceURL + "/v2/"}}}
			return rest.Response{Status: http.StatusMultipleChoices, Body: rest.Object{"versions": []rest.Object{version}}}
		},
		Routes: []rest.Route{
			{Pattern: "GET /images", Handle: func(*rest.Request) (rest.Response, error) { return rest.OK("images", []rest.Object{}) }},
			{Pattern: "POST /images", Handle: func(*rest.Request) (rest.Response, error) {
				return rest.Response{}, rest.Forbidden("image: Cairn stores no images; import it into a volume through Cairn's API")
			}},
		},
	}
}
