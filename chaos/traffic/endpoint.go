package traffic

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/nfs"
	"github.com/cairn-storage/cairn/drivers/webdav"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Endpoint gives access to the files of a share or the records on a volume.
type Endpoint interface {
	// Put writes a whole file. A nil error means that the server reported all of it as durable.
	Put(ctx context.Context, name string, content []byte) (Committer, error)
	Get(ctx context.Context, name string) ([]byte, error)
	List(ctx context.Context) ([]string, error)
	Close()
}

// Committer identifies the node and epoch that committed a write. It is zero if the response does
// not report them.
type Committer struct {
	Node  string
	Epoch uint64
}

const (
	// putTimeout limits one record write. It is longer than a failover takes, so that some writes
	// span one.
	putTimeout = 8 * time.Second
	nfsPort    = "2049"
	// nodeProbeTimeout is how long an NFS client tries one node's own address. It is short because
	// only one node serves the share, and the others drop the packets.
	nodeProbeTimeout = time.Second
)

// webdavEndpoint accesses a share over WebDAV through one node.
type webdavEndpoint struct{ *dav.Client }

func (d webdavEndpoint) Put(ctx context.Context, name string, content []byte) (committer Committer, err error) {
	header, err := d.PutHeader(ctx, name, bytes.NewReader(content), int64(len(content)))
	if err == nil {
		committer.Node = header.Get(webdav.Replica)
		// An unparsable header leaves the epoch at 0, which validate.OneWriter reports as a
		// violation.
		committer.Epoch, _ = strconv.ParseUint(header.Get(webdav.Epoch), 10, 64)
	}
	return committer, err
}

func (d webdavEndpoint) Get(ctx context.Context, name string) ([]byte, error) {
	body, err := d.Client.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	content, err := io.ReadAll(body)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	return content, nil
}

func (d webdavEndpoint) List(ctx context.Context) ([]string, error) {
	tree, err := d.Client.List(ctx)
	return slices.Sorted(maps.Keys(tree.Files)), err
}

// nfsEndpoint accesses a share over NFS. Its responses do not identify the node or epoch.
type nfsEndpoint struct{ *nfs.Client }

func (d nfsEndpoint) Put(ctx context.Context, name string, content []byte) (Committer, error) {
	return Committer{}, d.Client.Put(ctx, name, content)
}

// Endpoints returns a share's advertised endpoints: every node for WebDAV, the service address for
// NFS, or an attachment for a volume.
func (t *Traffic) Endpoints(ctx context.Context, share *Share) ([]Endpoint, error) {
	switch share.Protocol {
	case cairn.ProtocolNFS:
		if share.IsOnVolume {
			return []Endpoint{mountEndpoint{t.mounts[0]}}, nil
		}
		host, _, _ := strings.Cut(t.config.NFS.Service, "/")
		return []Endpoint{t.newNFSEndpoint(share, host, putTimeout)}, nil
	case cairn.ProtocolNBD, cairn.ProtocolNVMe:
		endpoint, err := t.newVolumeEndpoint(share)
		if err != nil {
			return nil, err
		}
		return []Endpoint{endpoint}, nil
	}
	nodes, err := t.API().Nodes().ListNodes(ctx, &cairnv1.ListNodesRequest{})
	if err != nil {
		return nil, fmt.Errorf("nodes: %w", err)
	}
	var endpoints []Endpoint
	for _, node := range nodes.GetNodes() {
		files, err := dav.New(dav.Config{
			URL: "https://" + node.GetHttpAddress() + "/shares/" + share.ID, CA: t.config.API.CA, User: share.User, Password: share.Password, Connections: 2, Timeout: putTimeout,
		})
		if err != nil {
			return nil, err
		}
		endpoints = append(endpoints, webdavEndpoint{files})
	}
	t.endpoints = append(t.endpoints, endpoints...)
	return endpoints, nil
}

// directNFSEndpoints returns an NFS endpoint for each node's own address, whether or not that node
// serves the share.
func (t *Traffic) directNFSEndpoints(share *Share, timeout time.Duration) []Endpoint {
	var endpoints []Endpoint
	for _, host := range t.config.NFS.Nodes {
		endpoints = append(endpoints, t.newNFSEndpoint(share, host, timeout))
	}
	return endpoints
}

func (t *Traffic) newNFSEndpoint(share *Share, host string, timeout time.Duration) Endpoint {
	name := fmt.Sprintf("%s client %d", t.config.Prefix, len(t.endpoints))
	endpoint := nfsEndpoint{nfs.New(nfs.Config{Address: net.JoinHostPort(host, nfsPort), Path: "/srv/cairn/" + share.ID, Name: name, Timeout: timeout})}
	t.endpoints = append(t.endpoints, endpoint)
	return endpoint
}

// Read reads all files of a share through an endpoint and returns their checksums by path.
func Read(ctx context.Context, endpoint Endpoint) (map[string]string, error) {
	sums := map[string]string{}
	if volume, ok := endpoint.(*volumeEndpoint); ok { // Each Get would read the whole volume.
		records, err := volume.readAllRecords(ctx)
		for name, content := range records {
			sums[name] = Sum(content)
		}
		return sums, err
	}
	names, err := endpoint.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		content, err := endpoint.Get(ctx, name)
		if err != nil {
			return nil, err
		}
		sums[name] = Sum(content)
	}
	return sums, nil
}
