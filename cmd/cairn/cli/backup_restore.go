package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) backupRestore() *cobra.Command {
	in := &pb.CreateShareRequest{}
	var bytes size
	cmd := a.command(spec{
		use: "restore", args: backupArgs, short: "Create a share from a backup",
		long: `Create a share or volume from a backup. Nothing is overwritten. If BACKUP matches several, the newest is used.

Until the restore is complete, the share is called NAME` + cairn.Restoring + `. It is deleted if the restore fails, but stays if this machine crashes.
A full share needs extra space while it is restored: unless --size is given, the command adds that space and removes it afterwards.
No client has access to the new share: see cairn access allow.
` + backupArgsHelp,
		example: "cairn backup restore offsite docs@2026-12-22 --as docs2",
		takes:   prints | inProject | endless,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Size = int64(bytes)
			return restoreBackup(ctx, r.patient(), in, args[0], args[1])
		},
	})
	cmd.Flags().StringVar(&in.Name, "as", "", "`NAME` of the new share (default: its name in the backup)")
	cmd.Flags().Var(&bytes, "size", "size, such as 10GiB (default: as in the backup)")
	cmd.Flags().StringVar(&in.Type, "type", "", "share type (default: as in the backup)")
	cmd.Flags().StringVar(&in.Protocol, "proto", "", "how clients reach it (default: as in the backup)")
	mustComplete(cmd, "type", a.completeFlag(completeTypes))
	cmd.ValidArgsFunction = cobra.NoFileCompletions
	return cmd
}

func restoreBackup(ctx context.Context, r *request, in *pb.CreateShareRequest, repository, text string) error {
	from, _, err := r.backupNamed(ctx, repository, text)
	if err != nil {
		return err
	}
	n := fileShares
	name, volume := strings.CutPrefix(from.GetShare(), string(cairn.KindVolume)+"/")
	if volume {
		n = volumes
	}
	if in.GetName() != "" {
		name = bare(n.kind, in.GetName())
	}
	if err := cairn.CheckName(string(n.kind), name); err != nil {
		return err
	}
	if _, err := r.GetShare(ctx, &pb.GetShareRequest{Share: bare(cairn.KindShare, n.ref(name))}); !errors.Is(err, cairn.ErrNotFound) {
		if err == nil {
			err = &sentenceError{fmt.Sprintf("%s: exists and is not overwritten; choose another name with --as", n.ref(name)), cairn.ErrExists}
		}
		return err
	}
	in.Name, in.Format, in.Replicas = name+cairn.Restoring, string(n.asked), 1
	sizes := []int64{cmp.Or(in.GetSize(), from.GetSize())}
	size := sizes[0]
	if in.GetSize() == 0 && !volume {
		sizes = restoreSizes(size, from.GetBytes())
	}
	if in.GetType() == "" {
		in.Type = from.GetType()
	}
	if in.GetProtocol() == "" {
		in.Protocol = from.GetProtocol()
	}
	var share *pb.Share
	var failures []string
	for _, in.Size = range sizes {
		if share, err = r.restoreInto(ctx, n, in, repository, from); !lacksSpace(err) {
			break
		}
		failures = append(failures, fmt.Sprintf("with %s: %v", cairn.FormatSize(in.GetSize()), err))
	}
	if len(failures) > 1 && lacksSpace(err) {
		return &sentenceError{fmt.Sprintf("backup %s: does not fit %s", backupName(from), strings.Join(failures, "; ")), cairn.ErrNoSpace}
	}
	if err != nil {
		return err
	}
	if in.GetSize() > size {
		if err := r.shrinkRestored(ctx, share, size); err != nil { // the data is complete, so the share stays
			r.notef("warning: %s has %s instead of %s: %v", n.ref(name), cairn.FormatSize(in.GetSize()), cairn.FormatSize(size), err)
		}
	}
	answer, err := r.UpdateShare(ctx, &pb.UpdateShareRequest{Share: share.GetId(), Name: &name})
	if err != nil {
		return errors.Join(err, r.takeBack(ctx, share))
	}
	return r.print(shareView.row(answer.GetShare()))
}

// restoreSizes returns the sizes to try for a file share, in order. Writing files takes more space
// than storing them: file systems reserve space for writes in progress, and restic 0.14 fills
// holes. The second size is the fallback if the first is too small, or exceeds quota or capacity.
func restoreSizes(size, needed int64) []int64 {
	const mib = 1 << 20
	data := min(max(size, needed), cairn.MaxSize)
	larger := min((data+data/8+min(data, 1024*mib))/mib*mib+32*mib, cairn.MaxSize)
	if needed > size-size/16 {
		return []int64{larger, size}
	}
	return []int64{size, larger}
}

func lacksSpace(err error) bool {
	return errors.Is(err, cairn.ErrNoSpace) || errors.Is(err, cairn.ErrQuota) || errors.Is(err, cairn.ErrCapacity)
}

// restoreInto creates a share and restores the backup into it. It deletes the share on failure.
func (r *request) restoreInto(ctx context.Context, n noun, in *pb.CreateShareRequest, repository string, from *pb.Backup) (_ *pb.Share, err error) {
	made, err := r.CreateShare(ctx, in)
	if made.GetExisted() || errors.Is(err, cairn.ErrExists) {
		return nil, &sentenceError{fmt.Sprintf("%s: exists: another restore is running, or one was interrupted; if none is running, delete it with: %s",
			n.ref(in.GetName()), r.advise("cairn %s delete %s", n.kind, in.GetName())), cairn.ErrExists}
	}
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, r.takeBack(ctx, made.GetShare()))
		}
	}()
	share, err := r.waitForShare(ctx, nil, made)
	if err != nil {
		return nil, err
	}
	copying, cancel := lengthy(ctx)
	defer cancel()
	answer, err := r.RestoreBackup(copying, &pb.RestoreBackupRequest{Share: share.GetId(), Repository: repository, Id: from.GetId()})
	r.warn(answer.GetWarnings())
	return share, err
}

// shrinkRestored removes the extra space of a restore.
func (r *request) shrinkRestored(ctx context.Context, share *pb.Share, size int64) error {
	answer, err := r.ResizeShare(ctx, &pb.ResizeShareRequest{Share: share.GetId(), Size: size, Shrink: true})
	if err == nil {
		_, err = r.waitForShare(ctx, nil, answer)
	}
	return err
}
