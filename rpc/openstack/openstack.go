// Package openstack serves the REST APIs of OpenStack's Keystone, Manila and Cinder. It translates
// names and formats to calls of Cairn's API, and has no rules, locks or state of its own.
package openstack

import (
	"cmp"
	"context"
	"crypto/x509"
	"log/slog"
	"net/http"
	"strings"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/cinder"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/glance"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/keystone"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/manila"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/neutron"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	"github.com/cairn-storage/cairn/rpc/server"
)

// API is the subset of server.Server that the handler calls.
type API = keystone.API

// KeystoneConfig describes the Keystone of an existing cloud.
type KeystoneConfig = keystone.ExternalConfig

// Neutron calls the network service of an existing cloud.
type Neutron = neutron.Client

// NewNeutron returns a client of the Neutron in the catalog of a Keystone, which may be nil.
func NewNeutron(k *KeystoneConfig, region string, cluster cairn.ClusterID) *Neutron {
	if k == nil {
		return neutron.New(nil, cluster)
	}
	return neutron.New(keystone.NewServiceAccount(*k, region), cluster)
}

// Config configures a Handler.
type Config struct {
	API API
	// URL is the base of the URLs in the catalog and in links. If it is empty, they name the host
	// that the client addressed.
	URL    string
	Region string
	// Keystone, if set, issues the tokens, and the handler does not serve the Identity API.
	Keystone *KeystoneConfig
	Glance   GlanceConfig
	Logger   *slog.Logger
	Cluster  Cluster // nil if all nodes have this version
}

// Cluster describes the other nodes.
type Cluster interface {
	// IsUpgrading reports whether a node lacks the tasks that delete backups and notify Nova. A
	// leader of that version would ignore the fields that request them.
	IsUpgrading() bool
}

// ImageCopier moves the data of images between Glance and volumes.
type ImageCopier = cinder.ImageCopier

// GlanceConfig describes the image service.
type GlanceConfig struct {
	URL    string         // empty means the one in the catalog of Config.Keystone, or none
	Roots  *x509.CertPool // nil means the system's
	Copier ImageCopier
}

// Handler serves each API below its own path, such as /share.
type Handler struct {
	config   Config
	services []*rest.Service
	cloud    *cinder.Cloud
}

// New returns a handler for all three APIs.
func New(config Config) (*Handler, error) {
	identity := &keystone.Identity{API: config.API, Region: config.Region, Catalog: []keystone.Endpoint{
		{Type: "identity", Name: "keystone", URL: keystone.Path + "/v3"},
		{Type: "sharev2", Name: "manilav2", URL: manila.Path + "/v2"},
		{Type: "shared-file-system", Name: "manila", URL: manila.Path + "/v2"},
		{Type: "volumev3", Name: "cinderv3", URL: cinder.Path + "/v3"},
		{Type: "block-storage", Name: "cinder", URL: cinder.Path + "/v3"},
		{Type: "image", Name: "images", URL: cmp.Or(config.Glance.URL, imagePath)},
	}}
	host := rest.Host{URL: strings.TrimSuffix(config.URL, "/"), Logger: config.Logger, Authenticate: identity.Authenticate}
	host.ClusterReader = func(user string) grpc.ClientConnInterface {
		return config.API.Conn(server.Principal{User: "openstack:" + user, FrontEnd: cairn.ViaOpenStack, External: &server.Roles{Cluster: cairn.UserReader}})
	}
	cloud := &cinder.Cloud{GlanceURL: config.Glance.URL, GlanceHTTP: glance.NewHTTPClient(config.Glance.Roots), Copier: config.Glance.Copier, Logger: config.Logger}
	cloud.ImageCache = func() grpc.ClientConnInterface {
		return config.API.Conn(server.Principal{User: "cairn:image-cache", FrontEnd: cairn.ViaOpenStack, External: &server.Roles{Cluster: cairn.UserAdmin}})
	}
	cloud.IsUpgrading = func() bool { return config.Cluster != nil && config.Cluster.IsUpgrading() }
	if k := config.Keystone; k != nil {
		cloud.Account = keystone.NewServiceAccount(*k, config.Region)
		external := keystone.NewExternal(*k, config.Region, config.API, config.Logger)
		host.IdentityURL, host.Authenticate, cloud.Keystone = k.URL, external.Authenticate, external
		return &Handler{config, []*rest.Service{manila.New(host), cinder.New(host, cloud)}, cloud}, nil
	}
	return &Handler{config, []*rest.Service{identity.Service(host), manila.New(host), cinder.New(host, cloud), newImageService(host)}, cloud}, nil
}

// Close fails the transfers of images, and waits for them until ctx ends.
func (h *Handler) Close(ctx context.Context) { h.cloud.Transfers.Close(ctx) }

// NotifyNova makes one attempt of a task of the kind cairn.TaskNotify. It needs Config.Keystone.
func (h *Handler) NotifyNova(ctx context.Context, task *cairn.Task) error {
	return h.cloud.NotifyNova(ctx, cairn.TaskKind(task.Subject), string(task.Share), strings.Fields(task.Notify))
}

// Serves reports whether a URL's path belongs to one of the APIs.
func (h *Handler) Serves(path string) bool { return h.serviceOf(path) != nil }

func (h *Handler) serviceOf(path string) *rest.Service {
	for _, s := range h.services {
		if strings.HasPrefix(path+"/", s.Path+"/") {
			return s
		}
	}
	return nil
}

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if s := h.serviceOf(r.URL.Path); s != nil {
		s.ServeHTTP(w, r)
		return
	}
	http.NotFound(w, r)
}
