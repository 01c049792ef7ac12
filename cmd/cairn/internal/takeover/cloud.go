package takeover

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/gophercloud/gophercloud/v2"
	"github.com/gophercloud/gophercloud/v2/openstack"
	"github.com/gophercloud/gophercloud/v2/openstack/config/clouds"
	"github.com/gophercloud/gophercloud/v2/openstack/utils"
	"gopkg.in/yaml.v3"

	"github.com/cairn-storage/cairn"
)

const (
	requestTimeout   = 2 * time.Minute
	maxResponseBytes = 256 << 20 // Manila lists all instances in one response.
	pageSize         = 1000
	maxListed        = 1_000_000
)

// Cloud specifies how to reach the old cloud.
type Cloud struct {
	// Name selects an entry of clouds.yaml. The default is $OS_CLOUD, and then the other OS_
	// variables.
	Name string
	// Endpoint replaces the service's URL in the catalog.
	Endpoint string
	Getenv   func(string) string
}

// parseOptions returns where gophercloud finds the credentials. Its own reader of the environment
// ignores the domains that every openrc file sets, so the variables become an entry of clouds.yaml.
func (c Cloud) parseOptions() ([]clouds.ParseOption, error) {
	if name := cmp.Or(c.Name, c.Getenv("OS_CLOUD")); name != "" {
		return []clouds.ParseOption{clouds.WithCloudName(name), clouds.WithPassword(c.Getenv("OS_PASSWORD"))}, nil
	}
	if c.Getenv("OS_AUTH_URL") == "" {
		return nil, errors.New("none are set; source an administrator's openrc file, or set OS_CLOUD")
	}
	auth := map[string]string{}
	for key := range strings.FieldsSeq(`auth_url username user_id password token user_domain_name user_domain_id project_name project_id
		project_domain_name project_domain_id domain_name domain_id system_scope
		application_credential_id application_credential_name application_credential_secret`) {
		auth[key] = c.Getenv("OS_" + strings.ToUpper(key))
	}
	text, err := yaml.Marshal(map[string]any{"clouds": map[string]any{"environment": map[string]any{"auth": auth}}})
	return []clouds.ParseOption{clouds.WithCloudName("environment"), clouds.WithCloudsYAML(bytes.NewReader(text))}, err
}

func (c Cloud) login(ctx context.Context) (*gophercloud.ProviderClient, gophercloud.EndpointOpts, error) {
	options, err := c.parseOptions()
	if err != nil {
		return nil, gophercloud.EndpointOpts{}, fmt.Errorf("OpenStack credentials: %w: %w", err, cairn.ErrInvalid)
	}
	auth, where, tlsConfig, err := clouds.Parse(options...)
	if err != nil {
		return nil, where, fmt.Errorf("OpenStack credentials: %w: %w", err, cairn.ErrInvalid)
	}
	auth.AllowReauth = auth.TokenID == ""
	provider, err := openstack.NewClient(auth.IdentityEndpoint)
	if err == nil {
		transport := &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: tlsConfig}
		provider.HTTPClient = http.Client{Transport: transport, Timeout: requestTimeout}
		err = openstack.Authenticate(ctx, provider, auth)
	}
	if err != nil {
		return nil, where, fmt.Errorf("login at %s: %w", auth.IdentityEndpoint, requestError{err})
	}
	return provider, where, nil
}

// service reads the API of Manila or Cinder.
type service struct {
	client *gophercloud.ServiceClient
	minor  int // the microversion in use
}

// serviceSpec describes an API, and the range of its microversions that this package can use.
type serviceSpec struct {
	catalogType               string
	major, minMinor, maxMinor int
	// pageQuery returns the parameter that selects the page after n items, the last with this ID.
	pageQuery func(n int, last string) (key, value string)
}

// read logs in, and returns the source with everything that both services list in the same way.
func (c Cloud) read(ctx context.Context, spec serviceSpec, readResources func(*service, *Source) error) (*Source, error) {
	provider, where, err := c.login(ctx)
	if err != nil {
		return nil, err
	}
	defer provider.HTTPClient.CloseIdleConnections()
	endpoint := c.Endpoint
	if endpoint == "" {
		where.ApplyDefaults(spec.catalogType)
		where.Version = spec.major
		if endpoint, err = provider.EndpointLocator(where); err != nil {
			return nil, fmt.Errorf("service %s: %w", spec.catalogType, err)
		}
	}
	s := &service{client: &gophercloud.ServiceClient{ProviderClient: provider, Endpoint: gophercloud.NormalizeURL(endpoint), Type: spec.catalogType}}
	if err := s.negotiate(ctx, spec); err != nil {
		return nil, fmt.Errorf("service %s at %s: %w", spec.catalogType, endpoint, err)
	}
	source := &Source{}
	if source.Projects, err = readProjects(ctx, provider); err != nil {
		return nil, err
	}
	return source, readResources(s, source)
}

func (s *service) negotiate(ctx context.Context, spec serviceSpec) error {
	root, err := utils.BaseVersionedEndpoint(s.client.Endpoint)
	if err != nil {
		return err
	}
	// GetServiceVersions hides why its request failed.
	if _, err := s.client.Get(ctx, root, nil, &gophercloud.RequestOpts{OkCodes: []int{http.StatusOK, http.StatusMultipleChoices}}); err != nil {
		return requestError{err}
	}
	versions, err := utils.GetServiceVersions(ctx, s.client.ProviderClient, root, true)
	if err != nil {
		return err
	}
	for _, v := range versions {
		if v.MaxMajor == spec.major && v.MaxMinor >= spec.minMinor {
			s.minor = min(v.MaxMinor, spec.maxMinor)
			s.client.Microversion = fmt.Sprintf("%d.%d", spec.major, s.minor)
			return nil
		}
	}
	return fmt.Errorf("does not offer microversion %d.%d", spec.major, spec.minMinor)
}

func readProjects(ctx context.Context, provider *gophercloud.ProviderClient) (map[string]Project, error) {
	identity, err := openstack.NewIdentityV3(provider, gophercloud.EndpointOpts{})
	if err != nil {
		return nil, fmt.Errorf("service identity: %w", err)
	}
	list, err := get[[]Project](ctx, &service{client: identity}, "projects", nil, "projects")
	if gophercloud.ResponseCodeIs(err, http.StatusForbidden) {
		return nil, nil
	}
	projects := map[string]Project{}
	for _, p := range list {
		projects[p.ID] = p
	}
	return projects, err
}

// requestError is a failed request to the old cloud. Its text omits the response's body, which can
// be a whole page of HTML.
type requestError struct{ err error }

func (e requestError) Unwrap() error { return e.err }

func (e requestError) Error() string {
	err := e.err
	if login, ok := errors.AsType[*gophercloud.ErrUnableToReauthenticate](err); ok {
		err = login.ErrReauth
	}
	if network, ok := errors.AsType[*url.Error](err); ok {
		return network.Err.Error()
	}
	response, ok := errors.AsType[gophercloud.ErrUnexpectedResponseCode](err)
	if !ok {
		return err.Error()
	}
	text := strings.TrimSpace(fmt.Sprintf("HTTP %d %s", response.Actual, http.StatusText(response.Actual)))
	if response.Actual == http.StatusUnauthorized || response.Actual == http.StatusForbidden {
		text += "; the command needs valid credentials of an OpenStack administrator"
	}
	return text
}

// get returns what a response has under the given key.
func get[T any](ctx context.Context, s *service, path string, query url.Values, key string) (value T, err error) {
	address := s.client.ServiceURL(path)
	if len(query) > 0 {
		address += "?" + query.Encode()
	}
	response, err := s.client.Get(ctx, address, nil, &gophercloud.RequestOpts{KeepResponseBody: true})
	if err != nil {
		return value, fmt.Errorf("GET %s: %w", s.client.ServiceURL(path), requestError{err})
	}
	defer func() { _ = response.Body.Close() }()
	var body map[string]json.RawMessage
	if err = json.NewDecoder(io.LimitReader(response.Body, maxResponseBytes)).Decode(&body); err == nil {
		err = json.Unmarshal(body[key], &value) // fails if the key is missing
	}
	if err != nil {
		return value, fmt.Errorf("GET %s: want JSON with %q in at most %s: %w", address, key, cairn.FormatSize(maxResponseBytes), err)
	}
	return value, nil
}

// listDetails returns a collection of all projects. It ends at a page without new items, because
// the server may shorten any page, and because Manila's links to the next page do not work.
func listDetails[T interface{ key() string }](ctx context.Context, s *service, spec serviceSpec, collection string, filter url.Values) (all []T, err error) {
	query := url.Values{"all_tenants": {"1"}, "limit": {strconv.Itoa(pageSize)}, "sort_key": {"id"}, "sort_dir": {"asc"}}
	maps.Copy(query, filter)
	seen := map[string]bool{}
	for n := 0; n <= maxListed; {
		page, err := get[[]T](ctx, s, collection+"/detail", query, collection)
		before := len(all)
		for _, item := range page {
			if !seen[item.key()] {
				all, seen[item.key()] = append(all, item), true
			}
		}
		if err != nil || len(all) == before {
			return all, err
		}
		n += len(page)
		query.Set(spec.pageQuery(n, page[len(page)-1].key()))
	}
	return nil, fmt.Errorf("list of %s: has more than %d items", collection, maxListed)
}

// listBackends returns whether the service of the given program is up, by its host.
func (s *service) listBackends(ctx context.Context, path, binary string) (map[string]bool, error) {
	services, err := get[[]struct{ Binary, Host, State string }](ctx, s, path, nil, "services")
	isRunning := map[string]bool{}
	for _, one := range services {
		if one.Binary == binary {
			isRunning[one.Host] = isRunning[one.Host] || one.State != "down"
		}
	}
	return isRunning, err
}
