package plugin

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// jobTimeout bounds one run of a background job.
const jobTimeout = 2 * time.Minute

// Cluster is a connection to Cairn that follows changes of its configuration file, because
// Kubernetes replaces that file when its Secret changes.
type Cluster struct {
	path, cacheDir string
	current        atomic.Pointer[connection]
}

type connection struct {
	config client.Config
	api    *client.Client
}

// OpenCluster reads a client configuration. It sends no request. cacheDir, which may be empty,
// stores the nodes that the client learns.
func OpenCluster(path, cacheDir string) (*Cluster, error) {
	c := &Cluster{path: path, cacheDir: cacheDir}
	return c, c.Reload()
}

// Reload connects again if the configuration has changed. An invalid file changes nothing.
func (c *Cluster) Reload() error {
	config, err := client.LoadConfig(c.path)
	old := c.current.Load()
	if err != nil || old != nil && bytes.Equal(config.TOML(), old.config.TOML()) {
		return err
	}
	config.CacheDir = c.cacheDir
	api, err := client.Dial(config)
	if err != nil {
		return fmt.Errorf("client configuration %s: %w", c.path, err)
	}
	c.current.Store(&connection{config, api})
	if old != nil {
		time.AfterFunc(jobTimeout, func() { _ = old.api.Close() }) // Calls in progress can finish.
	}
	return nil
}

// API returns the current client.
func (c *Cluster) API() *client.Client { return c.current.Load().api }

// Config returns the current configuration.
func (c *Cluster) Config() client.Config { return c.current.Load().config }

// Repeat runs a job now and after each interval, until ctx is done. It logs each new error, and the
// recovery from it.
func Repeat(ctx context.Context, interval time.Duration, log *slog.Logger, job string, run func(context.Context) error) {
	var lastError string
	for {
		attempt, cancel := context.WithTimeout(ctx, jobTimeout)
		err := run(attempt)
		cancel()
		switch {
		case ctx.Err() != nil:
			return
		case err != nil && err.Error() != lastError:
			log.Warn("background job failed", "job", job, "error", err)
			lastError = err.Error()
		case err == nil && lastError != "":
			log.Info("background job recovered", "job", job)
			lastError = ""
		}
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return
		}
	}
}

// IsID reports whether text can be the ID of a share or snapshot. Handles are never names, because
// a name can pass to another volume.
func IsID(text string) bool {
	id, err := uuid.Parse(text)
	return err == nil && id.String() == text
}

// RetainedName returns the name of a volume whose claim is deleted, but whose snapshots are not.
func RetainedName(id string) string { return "deleted-" + id }

// IsRetained reports whether a share exists only for its snapshots.
func IsRetained(share *pb.Share) bool { return share.GetName() == RetainedName(share.GetId()) }

// IsDeleted reports whether a share no longer exists for Kubernetes.
func IsDeleted(share *pb.Share) bool {
	return IsRetained(share) || share.GetDeletedAt() != "" || share.GetStatus() == string(cairn.StatusDeleting)
}

// IsVolume reports whether a share is a block volume.
func IsVolume(share *pb.Share) bool { return share.GetFormat() == string(cairn.FormatBlock) }

// Volume returns the share or volume with a CSI volume ID.
func (c *Cluster) Volume(ctx context.Context, id string) (*pb.Share, error) {
	if err := Require("volume ID", id); err != nil {
		return nil, err
	}
	if !IsID(id) {
		return nil, fmt.Errorf("volume %.60q: %w; a volume handle is the ID that cairn volume show prints", id, cairn.ErrNotFound)
	}
	Step(ctx, "querying the cluster at %v", c.Config().Addresses)
	response, err := c.API().Shares().GetShare(ctx, &pb.GetShareRequest{Share: id})
	if errors.Is(err, cairn.ErrNotFound) || err == nil && IsDeleted(response.GetShare()) {
		return nil, fmt.Errorf("volume %s: %w; it is deleted, or not in the driver's project", id, cairn.ErrNotFound)
	}
	return response.GetShare(), err
}

// SMBUser returns the user as which a node mounts a share. No other mount has that user, so the node
// can reset its password at any time, and no password is stored.
func SMBUser(share, node string) string {
	sum := sha256.Sum256([]byte(share + "/" + node))
	return fmt.Sprintf("csi-%x", sum[:8])
}

// nodeKind is the kind of the documents in which node plugins register.
const nodeKind = "csi.node"

// Node is what the controller needs to know to give a Kubernetes node access.
type Node struct {
	ID        string       `json:"-"`
	Zone      string       `json:"zone,omitempty"`
	Addresses []netip.Addr `json:"addresses,omitempty"`
	Initiator string       `json:"initiator,omitempty"`
	// NVMe is empty if the node's kernel cannot connect volumes over NVMe/TCP.
	NVMe string `json:"host_nvme,omitempty"`
}

// The values of Node.NVMe.
const (
	NVMeWithKeys    = "keys"
	NVMeWithoutKeys = "address"
)

func (c *Cluster) nodeDocuments(ctx context.Context) (documents map[string]*pb.Document, err error) {
	documents = make(map[string]*pb.Document)
	for request := (&pb.ListDocumentsRequest{Kind: nodeKind}); ; {
		page, err := c.API().Annotations().ListDocuments(ctx, request)
		if err != nil {
			return nil, err
		}
		for _, document := range page.GetDocuments() {
			documents[document.GetKey()] = document
		}
		if request.PageToken = page.GetNextPageToken(); request.PageToken == "" {
			return documents, nil
		}
	}
}

// Nodes returns the registered nodes by ID.
func (c *Cluster) Nodes(ctx context.Context) (map[string]Node, error) {
	documents, err := c.nodeDocuments(ctx)
	nodes := make(map[string]Node)
	for id, document := range documents {
		node := Node{ID: id}
		if err := json.Unmarshal([]byte(document.GetData()), &node); err != nil {
			return nil, fmt.Errorf("registration of node %s: %w", id, err)
		}
		nodes[id] = node
	}
	return nodes, err
}

// Register stores or updates a node's registration.
func (c *Cluster) Register(ctx context.Context, node Node) error {
	data, err := json.Marshal(node)
	if err != nil {
		return err
	}
	documents, err := c.nodeDocuments(ctx)
	document := documents[node.ID]
	if err != nil || document.GetData() == string(data) {
		return err
	}
	if document == nil {
		// A document without a project would belong to the cluster, so ask which one is the caller's.
		quota, err := c.API().Quotas().GetQuota(ctx, &pb.GetQuotaRequest{})
		if err != nil {
			return fmt.Errorf("registration of node %s: %w", node.ID, err)
		}
		document = &pb.Document{Kind: nodeKind, Key: node.ID, Project: quota.GetQuota().GetProject()}
	}
	document.Data = string(data)
	if _, err := c.API().Annotations().PutDocument(ctx, &pb.PutDocumentRequest{Document: document}); err != nil {
		return fmt.Errorf("registration of node %s: %w", node.ID, err)
	}
	return nil
}
