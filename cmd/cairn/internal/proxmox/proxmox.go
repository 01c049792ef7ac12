// Package proxmox executes the requests of the Proxmox VE storage plugin in deploy/proxmox.
package proxmox

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Request is one call of the Perl module. Disks and snapshots have Proxmox's names.
type Request struct {
	Operation string
	// Timeout is the number of seconds after which the module kills this process; 0 means never.
	Timeout float64

	Keyring string // path of the client configuration
	Prefix  string // starts the names of the storage's volumes
	Type    string // type of new volumes
	// Protocol is that of new volumes. A module that is older than the option passes none.
	Protocol cairn.Protocol
	Nodes    []string // the hosts of the Proxmox cluster

	OfflineNodes []string // those of Nodes that have left the cluster's membership
	GuestNode    string   // the one that has the configuration of Disk's guest; empty if none has

	Disk      string
	Snapshot  string
	Guest     string // owner of a new disk
	Target    string // name of a new disk; empty selects a free one
	Size      int64
	CanRename bool   // an import may select another name
	Previous  string // path of the client configuration that Keyring replaces
}

// ParseRequest decodes and validates a request.
func ParseRequest(text string) (Request, error) {
	req := Request{Protocol: cairn.ProtocolNBD}
	if err := json.Unmarshal([]byte(text), &req); err != nil {
		return req, fmt.Errorf("request: %v: %w", err, cairn.ErrInvalid)
	}
	if err := cairn.CheckName("prefix", req.Prefix); err != nil {
		return req, err
	}
	if strings.Contains(req.Prefix, ".") { // Prefix a would otherwise claim the volumes of a.vm-1-b.
		return req, fmt.Errorf("prefix %q: must not contain a dot: %w", req.Prefix, cairn.ErrInvalid)
	}
	// Only over these does an incoming host's first write revoke the other hosts.
	if all := []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolNVMe}; !slices.Contains(all, req.Protocol) {
		return req, fmt.Errorf("cairn-protocol %.40q: want %s: %w", req.Protocol, cairn.JoinProtocols(all), cairn.ErrInvalid)
	}
	for _, name := range []string{req.Disk, req.Target} {
		if name != "" && ownerOf(name) == "" {
			return req, fmt.Errorf("disk name %.60q: want vm-ID-NAME, with letters, digits and - _ . in NAME: %w", name, cairn.ErrInvalid)
		}
	}
	if req.Target != "" && ownerOf(req.Target) != req.Guest {
		return req, fmt.Errorf("disk name %q: want vm-%s-NAME: %w", req.Target, req.Guest, cairn.ErrInvalid)
	}
	return req, cairn.CheckName("snapshot", snapshotPrefix+req.Snapshot)
}

var diskName = regexp.MustCompile(`^(?:vm|base)-([0-9]+)-[A-Za-z0-9_.-]+$`)

// ownerOf returns the ID of a disk's guest, or "" if the name is not that of a disk.
func ownerOf(disk string) string {
	if match := diskName.FindStringSubmatch(disk); match != nil {
		return match[1]
	}
	return ""
}

func isTemplate(disk string) bool { return strings.HasPrefix(disk, "base-") }

// Plugin executes one request on a Proxmox host.
type Plugin struct {
	Request
	API  *client.Client
	CA   []byte // PEM
	Host string // name of this machine in attachments
	// Machine keeps this host from detaching another one that has its name.
	Machine string
	// AttachVolume and AttachSnapshot create a device at attach.StablePath.
	AttachVolume   func(context.Context, *pb.Share, cairn.AccessLevel) error
	AttachSnapshot func(context.Context, *pb.Snapshot) error
	Stdin          io.Reader // data of an import
	Stdout         io.Writer // data of an export, or the result
	// Notef adds a line to the log of Proxmox's task.
	Notef func(format string, args ...any)
}

// Run executes the request, and prints its result, if it has one, as a line of JSON.
func (p *Plugin) Run(ctx context.Context) error {
	if p.Timeout > 0 { // The rest of the time is for the process to start, clean up and report.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(0.8*p.Timeout*float64(time.Second)))
		defer cancel()
	}
	result, err := p.dispatch(ctx)
	if err != nil || result == nil {
		return err
	}
	return json.NewEncoder(p.Stdout).Encode(map[string]any{"result": result})
}

func (p *Plugin) dispatch(ctx context.Context) (any, error) {
	switch p.Operation {
	case "check":
		return nil, p.checkStorage(ctx)
	case "status":
		result, err := p.status(ctx)
		if err == nil {
			err = p.endKilledExports(ctx)
		}
		return result, err
	case "list":
		return p.listDisks(ctx)
	case "size":
		volume, err := p.findVolume(ctx, p.Disk)
		return volume.GetSize(), err
	case "allocate":
		return p.allocate(ctx)
	case "clone":
		return p.clone(ctx)
	case "template":
		return p.convertToTemplate(ctx)
	case "rename":
		return p.rename(ctx)
	case "resize":
		return p.resize(ctx)
	case "free":
		return nil, p.free(ctx)
	case "activate":
		return nil, p.activate(ctx, nil)
	case "deactivate":
		return nil, p.deactivate(ctx, p.Snapshot)
	case "snapshot":
		return nil, p.takeSnapshot(ctx)
	case "delete-snapshot":
		return nil, p.deleteSnapshot(ctx)
	case "list-blockers":
		return p.listRollbackBlockers(ctx)
	case "rollback":
		return nil, p.rollBack(ctx)
	case "import":
		return p.importDisk(ctx)
	case "export":
		return nil, p.exportDisk(ctx)
	}
	return nil, fmt.Errorf("operation %.40q: is unknown; restart Proxmox's daemons, so that they load the current plugin: %w", p.Operation, cairn.ErrInvalid)
}

// response is that of a request which starts a task.
type response interface{ GetTask() *pb.Task }

// wait returns when the task of a response has ended.
func (p *Plugin) wait(ctx context.Context, resp response) error {
	if resp.GetTask() == nil { // The request has changed nothing.
		return nil
	}
	_, err := p.API.WaitTask(ctx, resp.GetTask(), nil)
	return err
}

// backgroundAfter is how long a request waits for work that the cluster can finish without it.
const backgroundAfter = 15 * time.Second

// waitBriefly is like wait, but accepts a task that is slow or waits for a node.
func (p *Plugin) waitBriefly(ctx context.Context, resp response) error {
	ctx, cancel := context.WithTimeout(ctx, backgroundAfter)
	defer cancel()
	err := p.wait(ctx, resp)
	if failed, ok := errors.AsType[*client.TaskError](err); ok && failed.Task.GetState() != string(cairn.TaskRunning) || !isTransient(err) {
		return err
	}
	p.Notef("%s: task %s (%s) continues in the background", p.Disk, resp.GetTask().GetId(), resp.GetTask().GetKind())
	return nil
}

func isTransient(err error) bool {
	return errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrUnknownOutcome) || errors.Is(err, cairn.ErrTimeout) || errors.Is(err, cairn.ErrBusy)
}

// cleanupContext allows a failed request to undo its work, also after its deadline.
func cleanupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
}

func ignoreNotFound(err error) error {
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}
