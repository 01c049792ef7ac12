package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var snapshotFileView = view[*pb.SnapshotFile]{
	ref: func(e *pb.SnapshotFile) string { return formatFileName(string(e.GetName())) },
	columns: []Column[*pb.SnapshotFile]{
		{Header: "NAME", Cell: func(_ formatter, e *pb.SnapshotFile) string { return formatFileName(string(e.GetName())) }},
		{Header: "TYPE", Cell: func(_ formatter, e *pb.SnapshotFile) string { return e.GetType() }},
		{Header: "SIZE", Cell: func(f formatter, e *pb.SnapshotFile) string {
			if e.GetType() != "file" {
				return ""
			}
			return f.formatSize(e.GetSize())
		}},
		{Header: "MODIFIED", Cell: func(f formatter, e *pb.SnapshotFile) string { return f.formatTime(e.GetModifiedAt()) }},
		{Header: "TARGET", Wide: true, Cell: func(_ formatter, e *pb.SnapshotFile) string { return formatFileName(string(e.GetLinkTarget())) }},
	},
}

// formatFileName writes a name with unprintable bytes as $'...', which a shell turns back into it.
func formatFileName(name string) string {
	quoted := strconv.Quote(name)
	if strings.NewReplacer(`\\`, `\`, `\"`, `"`).Replace(quoted) == `"`+name+`"` {
		return name
	}
	return "$'" + strings.ReplaceAll(quoted[1:len(quoted)-1], "'", `\'`) + "'"
}

func (a *App) newSnapshotFilesCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "files", args: []arg{anyShareArg, {"SNAPSHOT", completeSnapshots}, {name: "[PATH]"}}, short: "List a directory in a snapshot",
		long:     "List a directory in a snapshot of a file share. PATH starts at the root of the share, which is the default.\nSymbolic links are not followed.",
		example:  "cairn snapshot files docs before\ncairn snapshot files docs/before reports/2026",
		features: withOutput | withProject,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.ListSnapshotFilesRequest{}
			in.Share, in.Snapshot = parseSnapshotArgs(args[:2]...)
			if len(args) > 2 {
				in.Path = []byte(args[2])
			}
			var files []*pb.SnapshotFile
			for {
				page, err := r.ListSnapshotFiles(ctx, in)
				if err != nil {
					return explainMissingFileCalls("snapshots", err)
				}
				files = append(files, page.GetFiles()...)
				if in.PageToken = page.GetNextPageToken(); in.PageToken == "" {
					return r.print(snapshotFileView.newListResult(files, "the directory is empty"))
				}
			}
		},
	})
}

func (a *App) newSnapshotDownloadCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "download", args: []arg{anyShareArg, {"SNAPSHOT", completeSnapshots}, {name: "PATH"}, {name: "[FILE]"}}, short: "Copy a file out of a snapshot",
		long: `Copy a regular file out of a snapshot of a file share. FILE defaults to the last name in PATH, and - means standard
output. FILE must not exist; it appears when it is complete, readable only by you.`,
		example:  "cairn snapshot download docs before reports/2026/q1.pdf\ncairn snapshot download docs before notes.txt -",
		features: withProject | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.ReadSnapshotFileRequest{Path: []byte(args[2])}
			in.Share, in.Snapshot = parseSnapshotArgs(args[:2]...)
			download := func(w io.Writer) error { return explainMissingFileCalls("snapshots", r.downloadFile(ctx, in, w)) }
			file := path.Base(args[2])
			if len(args) > 3 {
				if file = args[3]; file == "-" {
					return download(r.Stdout)
				}
			} else if file == "." || file == ".." || file == "/" {
				return usagef("path %q: is a directory; name a file", args[2])
			}
			if err := writeNewFile(file, download); err != nil {
				return err
			}
			_, err := fmt.Fprintln(r.Stdout, formatFileName(file))
			return err
		},
	})
}

func explainMissingFileCalls(of string, err error) error {
	if errors.Is(err, cairn.ErrNotSupported) && strings.Contains(err.Error(), "unknown method") {
		return &messageError{"files of " + of + ": the server's version cannot read them; upgrade it", cairn.ErrUpgrade}
	}
	return err
}

func (r *runner) downloadFile(ctx context.Context, in *pb.ReadSnapshotFileRequest, w io.Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := r.ReadSnapshotFile(ctx, in)
	if err != nil {
		return err
	}
	return copyParts(w, stream.Recv)
}

// writeNewFile creates a file that appears under its name only when it is complete.
func writeNewFile(name string, write func(io.Writer) error) error {
	if err := checkFileAbsent(name); err != nil {
		return err
	}
	partial, err := os.CreateTemp(filepath.Dir(name), ".cairn-download-*")
	if err != nil {
		return fmt.Errorf("file %s: %w", formatFileName(name), err)
	}
	defer os.Remove(partial.Name())
	defer partial.Close()
	if err := write(partial); err != nil {
		return err
	}
	if err := errors.Join(partial.Sync(), checkFileAbsent(name)); err != nil {
		return err
	}
	return os.Rename(partial.Name(), name)
}

func checkFileAbsent(name string) error {
	_, err := os.Lstat(name)
	switch {
	case err == nil:
		return fmt.Errorf("file %s: %w", formatFileName(name), cairn.ErrExists)
	case errors.Is(err, fs.ErrNotExist):
		return nil
	}
	return err
}
