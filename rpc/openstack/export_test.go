package openstack

import "github.com/cairn-storage/cairn/rpc/openstack/internal/rest"

// Services returns the handler's services, so that tests can visit every route.
func (h *Handler) Services() []*rest.Service { return h.services }
