package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"path"

	"github.com/spf13/cobra"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newBackupFilesCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "files", args: []arg{{name: "REPO"}, {name: "BACKUP"}, {name: "[PATH]"}}, short: "List a directory in a backup",
		long: `List a directory in a backup of a file share. PATH starts at the root of the share, which is the default. Symbolic links
are not followed. BACKUP is as for cairn backup restore; the name of a share means its newest backup.`,
		example:  "cairn backup files offsite docs\ncairn backup files offsite docs@2026-12-22 reports",
		features: withOutput | withProject | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			backup, err := r.findBackupToRead(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			ctx, cancel := withCopyTimeout(ctx)
			defer cancel()
			in := &pb.ListBackupFilesRequest{Repository: args[0], Id: backup.GetId(), PageSize: math.MaxInt32}
			if len(args) > 2 {
				in.Path = []byte(args[2])
			}
			files, err := listAllPages(func(token string) ([]*pb.SnapshotFile, string, error) {
				in.PageToken = token
				page, err := r.ListBackupFiles(ctx, in)
				return page.GetFiles(), page.GetNextPageToken(), err
			})
			if err != nil {
				return explainMissingFileCalls("backups", err)
			}
			return r.print(snapshotFileView.newListResult(files, "the directory is empty"))
		},
	})
}

func (a *App) newBackupDownloadCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "download", args: []arg{{name: "REPO"}, {name: "BACKUP"}, {name: "PATH"}, {name: "[FILE]"}}, short: "Copy a file or directory out of a backup",
		long: `Copy a regular file out of a backup of a file share, or a directory as a .tar.gz archive. FILE defaults to the last name
in PATH, and - means standard output. FILE must not exist; it appears when it is complete, readable only by you.
BACKUP is as for cairn backup restore; the name of a share means its newest backup.`,
		example:  "cairn backup download offsite docs reports/q1.pdf\ncairn backup download offsite docs@2026-12-22 reports",
		features: withProject | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			backup, err := r.findBackupToRead(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			file := ""
			if len(args) > 3 {
				file = args[3]
			}
			in := &pb.ReadBackupFileRequest{Repository: args[0], Id: backup.GetId(), Path: []byte(args[2])}
			return explainMissingFileCalls("backups", r.downloadFromBackup(ctx, in, file))
		},
	})
}

// downloadFromBackup chooses the name of the file if that is "".
func (r *runner) downloadFromBackup(ctx context.Context, in *pb.ReadBackupFileRequest, file string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := r.ReadBackupFile(ctx, in)
	if err != nil {
		return err
	}
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	download := func(w io.Writer) error {
		if _, err := w.Write(first.GetData()); err != nil {
			return err
		}
		return copyParts(w, stream.Recv)
	}
	switch {
	case file == "-":
		return download(r.Stdout)
	case file == "" && first.GetFile().GetType() == "directory":
		file = path.Base(string(first.GetFile().GetName()) + ".tar.gz")
	case file == "":
		file = path.Base(path.Clean(string(in.GetPath())))
	}
	if err := writeNewFile(file, download); err != nil {
		return err
	}
	_, err = fmt.Fprintln(r.Stdout, formatFileName(file))
	return err
}

// copyParts writes the data of a download's remaining messages.
func copyParts[P interface{ GetData() []byte }](w io.Writer, receive func() (P, error)) error {
	for {
		part, err := receive()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := w.Write(part.GetData()); err != nil {
			return err
		}
	}
}
