package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/internal/fileserver/filecopy"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newShareImportCmd() *cobra.Command {
	var o copyOptions
	var users, groups map[string]string
	var exclude []string
	cmd := a.newCommand(commandSpec{
		use: "import", args: []arg{shareArg, {name: "DIR"}}, short: "Copy a directory of this machine into a share",
		long: `Copy the contents of a directory into an SMB or NFS share, with times, owners, groups and access
lists. Clients can use the share meanwhile. Repeat the command to continue, or to copy the changes.
It deletes nothing, and leaves a file alone that a user has changed or that is from another source.

In an SMB share, owners and groups become the project's users and groups of the same name, as this
machine's /etc/passwd and /etc/group have it. The SIDs in Windows access lists need --map-user or
--map-group. Unknown ones lose their access. An NFS share keeps the numbers. The command names
everything that it cannot copy, and then fails.`,
		example: `
cairn share import docs /mnt/nas/docs
cairn share import docs /mnt/nas/sales --to sales --map-user 1026=ann --map-group users=staff`,
		features: withProject | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) (err error) {
			for _, pattern := range exclude {
				if _, err := path.Match(pattern, ""); err != nil || strings.Contains(pattern, "/") {
					return usagef("--exclude %q: want a pattern for one name, such as '*.tmp'", pattern)
				}
			}
			target := &pb.ImportTarget{Share: trimKindPrefix(cairn.KindShare, args[0]), Path: []byte(o.to), Replace: o.shouldReplace}
			if target.Users, err = readNames("/etc/passwd", "--map-user", users); err != nil {
				return err
			}
			if target.Groups, err = readNames("/etc/group", "--map-group", groups); err != nil {
				return err
			}
			root, err := tree.Open(unix.AT_FDCWD, args[1]+"/.")
			if err != nil {
				return usagef("directory %s: %v", formatFileName(args[1]), errors.Unwrap(err))
			}
			defer root.Release()
			return r.showCopy(ctx, shareNameToRef(args[0]), o, func(ctx context.Context, show func(*pb.CopyReport)) error {
				stream, err := r.ImportFiles(ctx)
				if err != nil {
					return err
				}
				return (&filecopy.Sender{Root: root, Target: target, Exclude: exclude, Report: show}).Run(ctx, stream)
			})
		},
	})
	o.register(cmd, "directory in the share that gets the files (default: its root)", "also replace files that users have changed or created, or that are from another source")
	cmd.Flags().StringToStringVar(&users, "map-user", nil, "give a source's user, by name, number or SID, another name: `OLD=NEW`; repeatable")
	cmd.Flags().StringToStringVar(&groups, "map-group", nil, "the same for a group: `OLD=NEW`; NEW can be everyone")
	cmd.Flags().StringArrayVar(&exclude, "exclude", nil, "omit files and directories whose name matches the `PATTERN`; repeatable")
	return cmd
}

// readNames returns the names in a file like /etc/passwd by their IDs, with the user's changes.
func readNames(file, flag string, changes map[string]string) (map[string]string, error) {
	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	names, ids := make(map[string]string), make(map[string]string)
	for line := range strings.Lines(strings.ToValidUTF8(string(text), "?")) {
		if fields := strings.Split(line, ":"); len(fields) > 3 {
			if ids[fields[0]] = fields[2]; names[fields[2]] == "" {
				names[fields[2]] = fields[0]
			}
		}
	}
	changed, isID := make(map[string]string), regexp.MustCompile(`^(S-1(-\d+)+|\d+)$`).MatchString
	for old, name := range changes {
		switch {
		case name == "":
			return nil, usagef("%s %s=: the new name is missing", flag, old)
		case isID(old):
			changed[old] = name
		case ids[old] != "":
			changed[ids[old]] = name
		default:
			return nil, usagef("%s %s=%s: %s has no such name; give the number or the SID", flag, old, name, file)
		}
	}
	maps.Copy(names, changed)
	return names, nil
}

// copyOptions are the flags of the commands that copy files into a share.
type copyOptions struct {
	to                           string
	shouldReplace, showsProgress bool
}

func (o *copyOptions) register(cmd *cobra.Command, toUsage, replaceUsage string) {
	cmd.Flags().StringVar(&o.to, "to", "", "`PATH` of the "+toUsage)
	cmd.Flags().BoolVar(&o.shouldReplace, "replace", false, replaceUsage)
	cmd.Flags().BoolVar(&o.showsProgress, "progress", false, "show progress on stderr as plain lines, even if it is not a terminal")
}

// showCopy prints the progress, the problems and the totals of a copy. It fails if a file is missing.
func (r *runner) showCopy(ctx context.Context, ref string, o copyOptions, run func(context.Context, func(*pb.CopyReport)) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	line := newProgress(r.Stderr, ref, r.Now, o.showsProgress, r.Terminal(r.Stderr))
	var last *pb.CopyReport
	var shownAt time.Time
	describe := func() string {
		return fmt.Sprintf("%d copied (%s), %d unchanged, %d not copied", last.GetCopied(), cairn.FormatSize(last.GetBytes()), last.GetUnchanged(), last.GetFailed())
	}
	err := run(ctx, func(report *pb.CopyReport) {
		last = report
		for _, problem := range report.GetProblems() {
			kind := "warning"
			if problem.GetFailed() {
				kind = "not copied"
			}
			line.printAbove(fmt.Sprintf("%s: %s: %s", kind, formatFileName(path.Join("/", string(problem.GetPath()))), sanitizeLine(problem.GetMessage())))
		}
		if time.Since(shownAt) >= time.Second {
			shownAt = time.Now()
			line.setState(describe())
		}
	})
	line.close()
	switch {
	case errors.Is(err, cairn.ErrNotSupported) && strings.Contains(err.Error(), "unknown method"):
		return &messageError{ref + ": the server's version cannot copy files into a share; upgrade it", cairn.ErrUpgrade}
	case err != nil && last.GetCopied()+last.GetBytes() > 0, errors.Is(err, cairn.ErrUnavailable) && !errors.Is(err, errs.ErrNoServer):
		return &messageError{err.Error() + "; the copy is incomplete, and the same command continues it", err}
	case err != nil:
		return err
	}
	if _, err := fmt.Fprintf(r.Stdout, "%s: %s\n", ref, describe()); err != nil {
		return err
	}
	switch {
	case last.GetConflicts() > 0:
		return &messageError{fmt.Sprintf("%s: not everything was copied; the share has other versions of %d files: overwrite them with --replace, or choose a new path with --to", ref, last.GetConflicts()), cairn.ErrExists}
	case last.GetFailed() > 0:
		return &messageError{ref + ": not everything was copied; the lines above say why", cairn.ErrPrecondition}
	}
	return nil
}

const restoreFilesHelp = `
with its owners, access lists, times and streams. Clients can use the share meanwhile. Missing
directories above PATH get their old rights. Files that exist with another size or time stay as
they are, and the command then fails. It deletes nothing. The share must be an SMB or NFS share.
Users who cannot enter a folder today get no access to what is restored into it.`

func (a *App) newSnapshotRestoreFilesCmd() *cobra.Command {
	var o copyOptions
	return o.registerForRestore(a.newCommand(commandSpec{
		use: "restore-files", args: []arg{shareArg, {"SNAPSHOT", completeSnapshots}, {name: "PATH"}}, short: "Copy a file or directory from a snapshot into its share",
		long: "Copy a file or directory from a snapshot back into its share," + restoreFilesHelp,
		example: `
cairn snapshot restore-files docs before reports/2026
cairn snapshot restore-files docs before reports/q1.pdf --to reports/q1-old.pdf`,
		features: withProject | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.RestoreFilesRequest{Path: []byte(args[2])}
			in.Share, in.Snapshot = parseSnapshotArgs(args[:2]...)
			return r.restoreFiles(ctx, shareNameToRef(args[0]), in, o)
		},
	}))
}

func (a *App) newBackupRestoreFilesCmd() *cobra.Command {
	var o copyOptions
	var into string
	cmd := o.registerForRestore(a.newCommand(commandSpec{
		use: "restore-files", args: []arg{{name: "REPO"}, {name: "BACKUP"}, {name: "PATH"}}, short: "Copy a file or directory from a backup into its share",
		long: "Copy a file or directory from a backup back into its share," + restoreFilesHelp +
			"\nBACKUP is as for cairn backup restore; the name of a share means its newest backup.",
		example: `
cairn backup restore-files offsite docs reports/2026
cairn backup restore-files offsite docs@2026-12-22 reports/q1.pdf --replace`,
		features: withProject | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			backup, err := r.findBackupToRead(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			in := &pb.RestoreFilesRequest{Share: trimKindPrefix(cairn.KindShare, into), Project: r.config.Project, Repository: args[0], Id: backup.GetId(), Path: []byte(args[2])}
			if into != "" {
				return r.restoreFiles(ctx, shareNameToRef(into), in, o)
			}
			in.Share = backup.GetShareId() // A new share of the same name can have other users.
			if _, err := r.GetShare(ctx, &pb.GetShareRequest{Share: in.GetShare()}); errors.Is(err, cairn.ErrNotFound) {
				return &messageError{"backup " + backupName(backup) + ": its share no longer exists; name another one with --into", cairn.ErrNotFound}
			}
			return r.restoreFiles(ctx, shareNameToRef(backup.GetShare()), in, o)
		},
	}))
	cmd.Flags().StringVar(&into, "into", "", "`SHARE` of the same protocol that gets the files (default: the share of the backup)")
	return cmd
}

func (o *copyOptions) registerForRestore(cmd *cobra.Command) *cobra.Command {
	o.register(cmd, "restored file or directory (default: the old one)", "replace existing files, even newer ones, and the rights of existing directories")
	return cmd
}

func (r *runner) restoreFiles(ctx context.Context, ref string, in *pb.RestoreFilesRequest, o copyOptions) error {
	in.To, in.Replace = []byte(o.to), o.shouldReplace
	return r.showCopy(ctx, ref, o, func(ctx context.Context, show func(*pb.CopyReport)) error {
		stream, err := r.RestoreFiles(ctx, in)
		for err == nil {
			var response *pb.RestoreFilesResponse
			if response, err = stream.Recv(); err == nil {
				show(response.GetReport())
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	})
}
