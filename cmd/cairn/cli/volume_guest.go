package cli

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/attach"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// attachGuestDisk makes a volume a disk of this machine for a guest that starts or arrives, and
// returns its device. Unless isIncoming is set, it fails while another host has the volume.
func (r *runner) attachGuestDisk(ctx context.Context, volume *pb.Share, host string, level cairn.AccessLevel, isIncoming bool) (device string, err error) {
	r.flags.disk.IsForGuest = true
	if err := r.detachAbandoned(ctx, volume, host); err != nil {
		return "", err
	}
	if !isIncoming {
		if err := r.detachCrashedTargets(ctx, volume, host); err != nil {
			return "", err
		}
	}
	in := &pb.AttachVolumeRequest{Volume: volume.GetId(), Project: volume.GetProject(), Host: host, Level: string(level), Incoming: isIncoming}
	if err := r.prepareLocalDisk(ctx, volume, in); err != nil {
		return "", err
	}
	resp, err := r.attachAndWait(ctx, in)
	if err != nil {
		return "", err
	}
	return r.connectLocalDevice(ctx, resp.GetAttachment())
}

// detachAbandoned removes an attachment of this machine that a new one must replace: one that is
// already being removed, or one from before a crash, which a newer host's first write would revoke.
func (r *runner) detachAbandoned(ctx context.Context, volume *pb.Share, host string) error {
	resp, err := r.ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: volume.GetId(), Project: volume.GetProject()})
	if err != nil {
		return err
	}
	all := resp.GetAttachments()
	own := slices.IndexFunc(all, func(a *pb.Attachment) bool { return a.GetHost() == host })
	if own < 0 {
		return nil
	}
	if !cairn.RuleState(all[own].GetState()).Denied() {
		hasIncomingOther := slices.ContainsFunc(all, func(a *pb.Attachment) bool { return a.GetIncoming() && a.GetHost() != host })
		if device, err := attach.Find(volume.GetId()); err != nil || device != "" || !hasIncomingOther {
			return err
		}
	}
	if _, err = r.detachAndWait(ctx, volume, host); errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}

// detachCrashedTargets removes the targets of migrations that have crashed, if no other host has the
// volume. They have written nothing. A target that runs takes the volume over instead.
func (r *runner) detachCrashedTargets(ctx context.Context, volume *pb.Share, host string) error {
	const pollInterval = 500 * time.Millisecond
	isInUse := func(a *pb.Attachment) bool {
		return a.GetHost() == host || !a.GetIncoming() || a.GetLevel() != string(cairn.AccessRW)
	}
	var targets []*pb.Attachment
	for deadline := time.Now().Add(attach.TakeoverTimeout); time.Now().Before(deadline); {
		resp, err := r.ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: volume.GetId(), Project: volume.GetProject()})
		if targets = resp.GetAttachments(); err != nil || len(targets) == 0 || slices.ContainsFunc(targets, isInUse) {
			return err
		}
		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for _, target := range targets {
		in := &pb.DetachVolumeRequest{Mutation: r.newMutationOptions(), Volume: volume.GetId(), Host: target.GetHost()}
		resp, err := r.DetachVolume(ctx, in)
		if err == nil {
			err = r.waitForOperation(ctx, shareRef(volume), in, resp)
		}
		if err != nil && !errors.Is(err, cairn.ErrNotFound) {
			return err
		}
		r.notef("%s: detached host %s, which has not completed a migration", shareRef(volume), target.GetHost())
	}
	return nil
}

// guestMachine identifies this machine if the command works on a guest's disk, because two
// hypervisors with one name would share an attachment. It returns "" otherwise, or without an ID.
func (r *runner) guestMachine() (string, error) {
	if !r.flags.disk.IsForGuest {
		return "", nil
	}
	id, err := os.ReadFile("/etc/machine-id")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("ID of this machine: %w", err)
	}
	if id = bytes.TrimSpace(id); len(id) == 0 {
		return "", nil
	}
	// machine-id(5) asks programs to pass on only a keyed hash.
	mac := hmac.New(sha256.New, id)
	mac.Write([]byte("cairn-attachment"))
	return fmt.Sprintf("m%x", mac.Sum(nil)[:16]), nil
}
