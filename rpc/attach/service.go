package attach

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/internal/connector"
	"github.com/cairn-storage/cairn/internal/nvme/kernelhost"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// bootTimeout is how long the units that use disks wait for the cluster. They may have guests on
	// other storage, even a node of the cluster.
	bootTimeout = 10 * time.Minute
	// loginTimeout bounds one attempt to connect a device of the kernel's initiator.
	loginTimeout = time.Minute
	// watchInterval is how often a service checks its unit file and its device.
	watchInterval = 500 * time.Millisecond
)

// ErrDetached reports that the attachment of a service has been removed, or must stay fenced.
var ErrDetached = errors.New("is no longer attached to this machine")

var (
	errReleased  = errors.New("disk released")
	errNotServed = errors.New("the volume is not served yet")
)

// Service is the process of a disk's systemd unit.
type Service struct {
	// Relay identifies the attachment, also if its protocol needs no relay. Run sets Ready.
	Relay      *Relay
	IsForGuest bool
	// Notify sends a message of sd_notify(3).
	Notify func(state string) error
	// Log receives a line for the operator.
	Log func(line string)
}

// Run connects the disk as soon as the cluster serves it, and returns when it is disconnected. It
// never creates an attachment.
func (s *Service) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go s.watch(ctx, cancel)
	err := s.serve(ctx)
	if errors.Is(context.Cause(ctx), errReleased) {
		return s.Notify("READY=1") // systemd restarts a service that exits before it was ready.
	}
	if errors.Is(err, cairn.ErrNotFound) {
		err = ErrDetached
	}
	if err != nil { // ConnectDisk reads the file. The journal gets the error in any case.
		_ = os.WriteFile(logPath(s.Relay.Volume), []byte(err.Error()+"\n"), 0o600)
	}
	return err
}

func (s *Service) serve(ctx context.Context) error {
	if err := os.MkdirAll(disk.Dir, 0o755); err != nil {
		return err
	}
	// systemd runs Stop only for a unit that has been ready. An iSCSI disk gets ready without the
	// cluster, and must have its settings first.
	if device, err := disk.Find(s.Relay.Volume); err == nil && device != "" {
		s.notify("READY=1")
	}
	giveUp := time.AfterFunc(bootTimeout, func() {
		s.Log("the disk is still not connected; the services that have waited for it start now")
		s.notify("READY=1")
	})
	device, err := s.prepareWithRetries(ctx)
	if err != nil {
		return err
	}
	s.Relay.Ready = func(device string) error {
		giveUp.Stop()
		return s.publish(device)
	}
	if err := s.Relay.Serve(ctx); err != nil || device == "" {
		return err
	}
	// A later connection of an NVMe disk must be able to start the unit, and so a new monitor.
	if left, err := Find(s.Relay.Volume); kernelhost.IsDevice(device) && left == "" {
		return err
	}
	<-ctx.Done()
	return ctx.Err()
}

func (s *Service) notify(state string) {
	if err := s.Notify(state); err != nil {
		s.Log(err.Error())
	}
}

func (s *Service) publish(device string) error {
	_, options, err := readUnit(s.Relay.Volume)
	action := "change"
	if options.IsPermanent && !s.IsForGuest {
		action = "add" // LVM activates only disks that are added.
	}
	if err := errors.Join(err, createLink(s.Relay.Volume, device), notifyUdev(device, action)); err != nil {
		return err
	}
	return s.Notify("READY=1\nSTATUS=connected as " + device)
}

// prepareWithRetries reports each new cause of the delay.
func (s *Service) prepareWithRetries(ctx context.Context) (device string, err error) {
	for start, reported := time.Now(), map[string]bool{}; ; {
		if device, err = s.prepare(ctx); err == nil || errors.Is(err, cairn.ErrNotFound) || ctx.Err() != nil {
			return device, err
		}
		status := "waiting: " + err.Error()
		if s.notify("STATUS=" + status); !reported[status] {
			if len(reported) > 100 {
				clear(reported)
			}
			reported[status] = true
			s.Log(status)
		}
		if err := sleep(ctx, max(time.Second, retryInterval(time.Since(start)))); err != nil {
			return "", err
		}
	}
}

// prepare returns the device of the kernel's initiator, or "" when the relay can start.
func (s *Service) prepare(ctx context.Context) (device string, err error) {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	id := s.Relay.Volume
	relayed, err := disk.Find(id)
	if err == nil {
		device, err = Find(id)
	}
	attachment := &pb.Attachment{Volume: id, Id: s.Relay.Attachment} // A relay queries the rest.
	switch {
	case err != nil:
		return "", err
	case device != "" && relayed == "":
		return device, prepareLink(ctx, id, s.IsForGuest)
	case device == "":
		if attachment, err = s.queryAttachment(ctx); err != nil {
			return "", err
		}
	}
	return connect(ctx, attachment, func() error { return prepareLink(ctx, id, s.IsForGuest) }, func() (string, error) { return "", nil })
}

// queryAttachment returns the attachment if it is served. It enables a fenced one again, so this
// machine must have no device of the volume: its cache could rely on writes that are lost.
func (s *Service) queryAttachment(ctx context.Context) (*pb.Attachment, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	config, err := s.Relay.Config() // An operator may replace an expired certificate meanwhile.
	if err != nil {
		return nil, err
	}
	cluster, err := client.Dial(config)
	if err != nil {
		return nil, err
	}
	defer func() { _ = cluster.Close() }()
	all := &pb.ListAttachmentsResponse{}
	if s.Relay.IsSnapshot {
		var response *pb.ListSnapshotAttachmentsResponse
		response, err = cluster.Volumes().ListSnapshotAttachments(ctx, &pb.ListSnapshotAttachmentsRequest{Snapshot: s.Relay.Volume})
		all.Attachments = response.GetAttachments()
	} else {
		all, err = cluster.Volumes().ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: s.Relay.Volume})
	}
	if err != nil {
		return nil, err
	}
	attachment, isFenced, err := selectUsable(all, s.Relay.Attachment)
	if !isFenced {
		return attachment, err
	}
	_, err = cluster.Volumes().AttachVolume(ctx, &pb.AttachVolumeRequest{Volume: s.Relay.Volume, Host: attachment.GetHost(), Reattach: true})
	switch {
	case errors.Is(err, cairn.ErrInUse): // Another host has the volume.
		return nil, cairn.ErrNotFound
	case errors.Is(err, cairn.ErrNotFound): // The next query shows whether it is enabled or removed.
	case err != nil:
		return nil, err
	default:
		s.Log("the attachment was fenced after a power failure, and is enabled again")
	}
	return nil, errNotServed
}

// selectUsable returns the attachment with an ID if it is served, or is fenced and may be
// enabled. It returns cairn.ErrNotFound if it must not be used again.
func selectUsable(all *pb.ListAttachmentsResponse, id string) (_ *pb.Attachment, isFenced bool, err error) {
	hasID := func(a *pb.Attachment) bool { return a.GetId() == id }
	if fenced := all.GetFenced(); slices.ContainsFunc(fenced, hasID) {
		own := fenced[slices.IndexFunc(fenced, hasID)]
		if own.GetCreatedAt() != fenced[len(fenced)-1].GetCreatedAt() { // Another host has used the volume since.
			return nil, false, cairn.ErrNotFound
		}
		return own, true, nil
	}
	at := slices.IndexFunc(all.GetAttachments(), hasID)
	if at < 0 || cairn.RuleState(all.GetAttachments()[at].GetState()).Denied() {
		return nil, false, cairn.ErrNotFound
	}
	own := all.GetAttachments()[at]
	if own.GetConnection() == nil {
		return nil, false, errNotServed
	}
	if _, err := connector.For(own); err != nil {
		return nil, false, err
	}
	return own, false, nil
}

// watch ends the service when its unit has been removed, and fails the disk's requests when they
// block a shutdown.
func (s *Service) watch(ctx context.Context, end context.CancelCauseFunc) {
	id, progress := s.Relay.Volume, stallDetector{}
	multipath := kernelhost.NewDisk(cairn.ShareID(id))
	for sleep(ctx, watchInterval) == nil {
		// After an error, the next round tries again.
		if text, _, err := readUnit(id); err == nil && text == "" {
			if device, err := disk.Find(id); err == nil && device == "" { // A device needs its relay.
				end(errReleased)
			}
		}
		if progress.observe(readDiskActivity(id, multipath), time.Now()) && isShuttingDown(ctx) {
			s.Log(fmt.Sprintf("the cluster has not responded for %s, and the machine is shutting down; the disk's requests fail now", stallTimeout))
			if err := abort(ctx, id); err != nil {
				s.Log(err.Error())
			}
			end(errReleased) // A loop device fails its requests only when its relay exits.
			return
		}
	}
}
