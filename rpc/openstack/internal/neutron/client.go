// Package neutron reads the networks of OpenStack's Neutron, and manages the ports of share
// servers in them.
package neutron

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/gophercloud/gophercloud/v2"
	"github.com/gophercloud/gophercloud/v2/openstack/networking/v2/extensions/quotas"

	"github.com/cairn-storage/cairn"
)

// timeout limits one method of Client, with all its requests.
const timeout = 30 * time.Second

// Account finds the services of a cloud, and authenticates requests to them.
type Account interface {
	http.RoundTripper
	Endpoint(ctx context.Context, serviceType string) (string, error)
}

// Client calls the Neutron of the catalog. Its methods return cairn.ErrNotSupported if there is
// none, and cairn.ErrUnavailable if it does not respond.
type Client struct {
	account Account
	owner   string // the device_owner of this cluster's ports
}

// New returns a client. account is nil if the node has no external Keystone.
func New(account Account, cluster cairn.ClusterID) *Client {
	return &Client{account, "cairn:" + string(cluster)}
}

// call runs requests against Neutron. Its error starts with the subject.
func (c *Client) call(ctx context.Context, subject string, requests func(context.Context, *gophercloud.ServiceClient) error) error {
	if c.account == nil {
		return fmt.Errorf("%s: the node's configuration has no section [openstack.keystone]: %w", subject, cairn.ErrNotSupported)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	endpoint, err := c.account.Endpoint(ctx, "network")
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w: %w", subject, err, cairn.ErrUnavailable)
	case endpoint == "":
		return fmt.Errorf("%s: the catalog has no Neutron: %w", subject, cairn.ErrNotSupported)
	}
	provider := &gophercloud.ProviderClient{HTTPClient: http.Client{
		Transport: c.account, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	endpoint = strings.TrimSuffix(strings.TrimSuffix(endpoint, "/"), "/v2.0") + "/v2.0/"
	if err := requests(ctx, &gophercloud.ServiceClient{ProviderClient: provider, Endpoint: endpoint}); err != nil {
		return fmt.Errorf("%s: %w", subject, translateError(err))
	}
	return nil
}

// translateError replaces gophercloud's description of a request with Neutron's message.
func translateError(err error) error {
	if failed, ok := errors.AsType[*url.Error](err); ok {
		return fmt.Errorf("%w: %w", failed.Err, cairn.ErrUnavailable)
	}
	response, ok := errors.AsType[gophercloud.ErrUnexpectedResponseCode](err)
	if !ok {
		return err
	}
	var body struct{ NeutronError struct{ Message string } }
	_ = json.Unmarshal(response.Body, &body) // The response of a proxy has only its status.
	cause := cairn.ErrUnavailable
	if response.Actual == http.StatusBadRequest || response.Actual == http.StatusConflict {
		cause = cairn.ErrPrecondition
	}
	message := cmp.Or(strings.TrimSuffix(body.NeutronError.Message, "."), http.StatusText(response.Actual))
	return fmt.Errorf("status %d from Neutron: %.300s: %w", response.Actual, message, cause)
}

// confirmAbsence returns an error unless an empty list proves that a resource does not exist.
// Neutron silently omits those of other projects unless the caller is an administrator, which is
// also required to read their quotas.
func confirmAbsence(ctx context.Context, api *gophercloud.ServiceClient, project cairn.ProjectID) error {
	err := quotas.Get(ctx, api, string(project)).Err
	if gophercloud.ResponseCodeIs(err, http.StatusForbidden) {
		return fmt.Errorf("the user in openstack.keystone.username needs the role admin: %w", cairn.ErrUnavailable)
	}
	return err
}
