package node

import (
	"cmp"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	"github.com/cairn-storage/cairn/rpc/openstack"
	"github.com/cairn-storage/cairn/rpc/server"
)

// OpenStackConfig configures OpenStack's REST APIs on the HTTP port.
type OpenStackConfig struct {
	Region string `toml:"region"`
}

// DefaultRegion is the region of the catalog's endpoints, if the configuration sets none.
const DefaultRegion = "RegionOne"

func (c *OpenStackConfig) region() string { return cmp.Or(c.Region, DefaultRegion) }

func (c *OpenStackConfig) validate() error { return cairn.CheckName("openstack.region", c.region()) }

// newOpenStack creates the handler of OpenStack's APIs. It returns nil if they are disabled.
func newOpenStack(n *Node, api *server.Server) (*openstack.Handler, error) {
	c := n.config.OpenStack
	if c == nil {
		return nil, nil
	}
	return openstack.New(openstack.Config{
		API: api, URL: n.config.HTTPS.URL, Region: c.region(), Logger: admission.NewRateLimitedLogger(n.logger, "openstack"),
	})
}
