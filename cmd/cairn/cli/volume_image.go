package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/diskimage"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// importing is what a volume is called while an image is copied into it, after its name: it gets the name alone when it is whole.
const importing = ".import"

// cleanupTimeout bounds how long a command that was interrupted takes back what it has made.
const cleanupTimeout = 30 * time.Second

func (a *App) volumeImport() *cobra.Command {
	in, options := &pb.CreateShareRequest{}, diskimage.Options{Unpack: diskimage.UnpackAuto}
	var bytes size
	cmd := a.command(spec{
		use: "import", args: []arg{{name: "NAME"}, {name: "FILE"}}, short: "Create a volume from a disk image",
		long: `Create a volume from a disk image, with qemu-img on this machine. Holes stay holes. FILE can be a block device, or "-" for
standard input. Supported formats are ` + strings.Join(diskimage.Formats(), ", ") + `. The command rejects an image that is incomplete or
needs other files, and asks for --format if the format is ambiguous.

Files packed with xz, gzip, zstd or bzip2, OVA and tar archives with one disk, and standard input are first unpacked to $TMPDIR,
or to /var/tmp.

A volume whose image begins with a boot sector is marked as bootable.

Until the import is complete, the volume is called NAME` + importing + `. It is deleted if the import fails, but stays if this machine crashes.`,
		example: "cairn volume import db disk.qcow2\ncairn volume import db appliance.ova\ncairn volume import db - --format raw < disk.img",
		takes:   prints | inProject | endless,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Name, in.Size = args[0], int64(bytes)
			options.TempDir = cmp.Or(r.Getenv("TMPDIR"), "/var/tmp") // /tmp is often in memory
			return importVolume(ctx, r.patient(), in, args[1], options)
		},
	})
	cmd.Flags().Var(&bytes, "size", "size, such as 10GiB (default: the image's)")
	cmd.Flags().StringVar(&in.Type, "type", "", "volume type (default: "+volumes.defaultType+")")
	cmd.Flags().Var(&choice{&options.Format, diskimage.Formats()}, "format", "`FORMAT` of the unpacked image (default: detect it)")
	cmd.Flags().Var(&choice{&options.Unpack, diskimage.UnpackModes()}, "unpack", "`WHEN` to unpack a file that looks packed: "+strings.Join(diskimage.UnpackModes(), ", "))
	mustComplete(cmd, "type", a.completeFlag(completeTypes))
	mustComplete(cmd, "format", cobra.FixedCompletions(diskimage.Formats(), cobra.ShellCompDirectiveNoFileComp))
	mustComplete(cmd, "unpack", cobra.FixedCompletions(diskimage.UnpackModes(), cobra.ShellCompDirectiveNoFileComp))
	cmd.ValidArgsFunction = nil // files
	return cmd
}

// patient waits for each step of a command that has no flag for that.
func (r *request) patient() *request {
	r.flags.change.wait = true
	if r.flags.timeout == 0 {
		r.flags.timeout = waitTimeout
	}
	return r
}

func importVolume(ctx context.Context, r *request, in *pb.CreateShareRequest, file string, options diskimage.Options) (err error) {
	name := in.GetName()
	if err := cairn.CheckName("volume", name); err != nil {
		return err
	}
	if _, err := r.GetShare(ctx, &pb.GetShareRequest{Share: volumes.ref(name)}); !errors.Is(err, cairn.ErrNotFound) {
		if err == nil {
			err = fmt.Errorf("%s: %w", volumes.ref(name), cairn.ErrExists)
		}
		return err
	}
	image, err := r.openImage(ctx, file, options)
	if err != nil {
		return err
	}
	defer image.Close()
	switch {
	case in.GetSize() == 0:
		in.Size = image.Size
	case in.GetSize() < image.Size:
		return usagef("image %s: has %s, which does not fit into %s", file, cairn.FormatSize(image.Size), cairn.FormatSize(in.GetSize()))
	}
	sector, err := image.FirstSector(ctx, r.Getenv("TMPDIR"))
	if err != nil {
		return err
	}
	in.Name, in.Format, in.Replicas = name+importing, string(volumes.asked), 1
	// An interrupt must not lose the response: the volume could not be deleted without it.
	creating, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	made, err := r.CreateShare(creating, in)
	cancel()
	if made.GetExisted() || errors.Is(err, cairn.ErrExists) {
		return &sentenceError{fmt.Sprintf("%s: exists: another import is running, or one was interrupted; if none is running, delete it with: %s",
			volumes.ref(in.GetName()), r.advise("cairn volume delete %s", in.GetName())), cairn.ErrExists}
	}
	if err != nil {
		return err
	}
	volume := made.GetShare()
	defer func() {
		if err != nil {
			err = errors.Join(err, r.takeBack(ctx, volume))
		}
	}()
	if volume, err = r.waitForShare(ctx, nil, made); err != nil {
		return err
	}
	if err := r.withVolume(ctx, volume, cairn.AccessRW, func(disk attachedDisk) error { return disk.fill(ctx, image) }); err != nil {
		return err
	}
	update := &pb.UpdateShareRequest{Share: volume.GetId(), Name: &name}
	if boots := isBootSector(sector); boots {
		update.Bootable = &boots
	}
	answer, err := r.UpdateShare(ctx, update)
	if err != nil {
		return err
	}
	return r.print(shareView.row(answer.GetShare()))
}

func (r *request) openImage(ctx context.Context, file string, options diskimage.Options) (*diskimage.Image, error) {
	switch {
	case file != "-":
		return diskimage.Open(ctx, file, options)
	case r.Terminal(r.Stdin):
		return nil, usagef("image: standard input is a terminal; redirect an image to it, or name a file")
	}
	return diskimage.Read(ctx, r.Stdin, options)
}

// takeBack deletes a share or volume that is not whole, also when the command is interrupted.
func (r *request) takeBack(ctx context.Context, volume *pb.Share) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	answer, err := r.DeleteShare(ctx, &pb.DeleteShareRequest{Share: volume.GetId(), Now: true})
	if err == nil {
		err = r.waitFor(ctx, shareRef(volume), nil, answer) // so that the command can be repeated at once
	}
	if err != nil {
		return fmt.Errorf("%s was not deleted: %w", shareRef(volume), err)
	}
	return nil
}

// isBootSector looks for the signature and for code before it: a disk that has only a partition table has the first without the second.
func isBootSector(sector []byte) bool {
	const code, signature = 440, 510
	return len(sector) >= 512 && sector[signature] == 0x55 && sector[signature+1] == 0xaa && len(bytes.Trim(sector[:code], "\x00")) > 0
}

func (a *App) volumeExport() *cobra.Command {
	format := diskimage.QCOW2
	var cmd *cobra.Command
	cmd = a.command(spec{
		use: "export", args: []arg{volumeArg, {name: "FILE"}}, short: "Copy a volume to a disk image",
		long: `Copy a volume to a disk image, with qemu-img on this machine. Holes stay holes. The volume must be detached. To export an attached
one, export a copy: cairn volume create --from-snapshot. FILE must not exist; it appears when it is complete.

Without --format, the extension of FILE selects the format: .raw, .img or .iso (all raw), .qcow2, .vdi, .vhd, .vhdx or .vmdk.`,
		example: "cairn volume export db disk.qcow2",
		takes:   inProject | endless,
		run: func(ctx context.Context, r *request, args []string) error {
			declared := ""
			if cmd.Flags().Changed("format") {
				declared = format
			}
			return exportVolume(ctx, r.patient(), volumes.ref(args[0]), args[1], declared)
		},
	})
	cmd.Flags().Var(&choice{&format, diskimage.Formats()}, "format", "`FORMAT` of the image: "+strings.Join(diskimage.Formats(), ", "))
	mustComplete(cmd, "format", cobra.FixedCompletions(diskimage.Formats(), cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

func exportVolume(ctx context.Context, r *request, ref, file, declared string) error {
	format, err := diskimage.FormatFor(filepath.Base(file), declared)
	if err != nil {
		return err
	}
	image, err := diskimage.NewExport(file, format)
	if err != nil {
		return err
	}
	defer image.Close()
	found, err := r.GetShare(ctx, &pb.GetShareRequest{Share: ref})
	if err != nil {
		return err
	}
	size := found.GetShare().GetSize()
	err = r.withVolume(ctx, found.GetShare(), cairn.AccessRO, func(disk attachedDisk) error { return image.CopyFrom(ctx, disk.Disk, size) })
	if err != nil {
		return err
	}
	if err := image.Commit(); err != nil {
		return err
	}
	if image.Resembles != "" {
		r.notef("the data of %s looks like a %s file; import this image with --format raw --unpack never", ref, image.Resembles)
	}
	if format != diskimage.Raw && size%diskimage.SectorSize != 0 {
		r.notef("a %s image holds complete sectors, so it is padded with zeros; a raw image keeps the exact size", format)
	}
	_, err = fmt.Fprintln(r.Stdout, image.Path)
	return err
}
