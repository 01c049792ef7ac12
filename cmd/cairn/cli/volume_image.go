package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/diskimage"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) volumeImport() *cobra.Command {
	in, options := &pb.ImportVolumeRequest{}, diskimage.Options{Unpack: diskimage.UnpackAuto}
	var bytes size
	cmd := a.command(spec{
		use: "import", args: []arg{{name: "NAME"}, {name: "FILE"}}, short: "Create a volume from a disk image",
		long: `Create a volume from a disk image, with qemu-img on this machine. Holes stay holes. FILE can be a block device, or "-" for
standard input. Supported formats are ` + strings.Join(diskimage.Formats(), ", ") + `. The command rejects an image that is incomplete or
needs other files, and asks for --format if the format is ambiguous.

Files packed with xz, gzip, zstd or bzip2, OVA and tar archives with one disk, and standard input are first unpacked to $TMPDIR,
or to /var/tmp.

A volume whose image begins with a boot sector is marked as bootable.

Until the import is complete, the volume has the status importing and cannot be used. The cluster deletes it if the import fails,
or 20 seconds after this command was killed.`,
		example: "cairn volume import db disk.qcow2\ncairn volume import db appliance.ova\ncairn volume import db - --format raw < disk.img",
		takes:   prints | inProject | endless,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Name, in.Size = args[0], int64(bytes)
			options.TempDir = cmp.Or(r.Getenv("TMPDIR"), "/var/tmp") // /tmp is often in memory
			return importVolume(ctx, r, in, args[1], options)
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

func importVolume(ctx context.Context, r *request, in *pb.ImportVolumeRequest, file string, options diskimage.Options) error {
	if err := cairn.CheckName("volume", in.GetName()); err != nil {
		return err
	}
	// Unpacking can take long, and consumes standard input. So first check what needs no image.
	const anySize = 1 << 20
	probe := &pb.ImportVolumeRequest{Mutation: &pb.Mutation{DryRun: true}, Name: in.GetName(), Type: in.GetType(), Size: cmp.Or(in.GetSize(), anySize)}
	if _, err := r.ImportVolume(ctx, probe); err != nil && !errors.Is(err, cairn.ErrCapacity) && !errors.Is(err, cairn.ErrQuota) {
		return explainOldServer(err)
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
	started, err := r.ImportVolume(ctx, in)
	if err != nil {
		return err
	}
	err = r.transfer(ctx, volumes.ref(in.GetName()), started.GetTask(), func(ctx context.Context, disk attachedDisk) error {
		return disk.fill(ctx, image, in.GetSize())
	})
	if err != nil {
		return err
	}
	found, err := r.GetShare(ctx, &pb.GetShareRequest{Share: started.GetVolume().GetId()})
	if err != nil {
		return err
	}
	return r.print(shareView.row(found.GetShare()))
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
			return exportVolume(ctx, r, volumes.ref(args[0]), args[1], declared)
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
	started, err := r.ExportVolume(ctx, &pb.ExportVolumeRequest{Volume: ref})
	if err != nil {
		return explainOldServer(err)
	}
	size := started.GetTask().GetSize()
	err = r.transfer(ctx, ref, started.GetTask(), func(ctx context.Context, disk attachedDisk) error { return image.CopyFrom(ctx, disk.Disk, size) })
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
