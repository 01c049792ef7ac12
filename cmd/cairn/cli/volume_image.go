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
	"github.com/cairn-storage/cairn/cmd/cairn/internal/imagecopy"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newVolumeImportCmd() *cobra.Command {
	in, options := &pb.ImportVolumeRequest{}, diskimage.Options{Unpack: diskimage.UnpackAuto}
	var bytes sizeFlag
	cmd := a.newCommand(commandSpec{
		use: "import", args: []arg{{name: "NAME"}, {name: "FILE"}}, short: "Create a volume from a disk image",
		long: `Create a volume from a disk image, with qemu-img on this machine. Holes are preserved. FILE can be a block device, or
"-" for standard input. Supported formats are ` + strings.Join(diskimage.Formats(), ", ") + `. The command rejects an image that is incomplete or
needs other files, and asks for --format if the format is ambiguous.

Files packed with xz, gzip, zstd or bzip2, OVA and tar archives with one disk, and standard input are first unpacked to $TMPDIR,
or to /var/tmp.

A volume whose image begins with a boot sector is marked as bootable. It gets the sector size that the image's partition
table or file system needs, and otherwise that of its type.

Until the import is complete, the volume has the status importing and cannot be used. The cluster deletes it if the import fails,
or 20 seconds after this command was killed.`,
		example:  "cairn volume import db disk.qcow2\ncairn volume import db appliance.ova\ncairn volume import db - --format raw < disk.img",
		features: withOutput | withProject | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Name, in.Size = args[0], int64(bytes)
			// Default to /var/tmp, because /tmp is often a tmpfs and images are large.
			options.TempDir = cmp.Or(r.Getenv("TMPDIR"), "/var/tmp")
			return importVolume(ctx, r, in, args[1], options)
		},
	})
	cmd.Flags().Var(&bytes, "size", "size, such as 10GiB (default: the image's)")
	cmd.Flags().StringVar(&in.Type, "type", "", "volume type (default: see cairn type list, or "+volumes.defaultType+")")
	cmd.Flags().StringVar(&in.Protocol, "proto", "", "access `PROTOCOL`: "+cairn.JoinProtocols(cairn.Protocols(cairn.FormatBlock))+" (default: the first one that the cluster serves)")
	cmd.Flags().Int64Var(&in.SectorSize, "sector-size", 0, "`BYTES` in a sector of the image: 512 or 4096 (default: detect it)")
	cmd.Flags().Var(&enumFlag{&options.Format, diskimage.Formats()}, "format", "`FORMAT` of the unpacked image (default: detect it)")
	cmd.Flags().Var(&enumFlag{&options.Unpack, diskimage.UnpackModes()}, "unpack", "`WHEN` to unpack a file that looks packed: "+strings.Join(diskimage.UnpackModes(), ", "))
	mustRegisterCompletion(cmd, "type", a.completeFlag(completeTypes))
	mustRegisterCompletion(cmd, "format", cobra.FixedCompletions(diskimage.Formats(), cobra.ShellCompDirectiveNoFileComp))
	mustRegisterCompletion(cmd, "unpack", cobra.FixedCompletions(diskimage.UnpackModes(), cobra.ShellCompDirectiveNoFileComp))
	cmd.ValidArgsFunction = nil // Let the shell complete file names.
	return cmd
}

func importVolume(ctx context.Context, r *runner, in *pb.ImportVolumeRequest, file string, options diskimage.Options) error {
	if err := cairn.CheckName("volume", in.GetName()); err != nil {
		return err
	}
	// Unpacking can be slow and consumes stdin, so first run the checks that need no image.
	const anySize = 1 << 20
	probe := &pb.ImportVolumeRequest{Mutation: &pb.Mutation{DryRun: true}, Name: in.GetName(), Type: in.GetType(), Size: cmp.Or(in.GetSize(), anySize), SectorSize: in.GetSectorSize()}
	probe.Protocol = in.GetProtocol()
	if _, err := r.ImportVolume(ctx, probe); err != nil && !errors.Is(err, cairn.ErrCapacity) && !errors.Is(err, cairn.ErrQuota) {
		return explainOldServerError(err)
	}
	image, err := r.openImage(ctx, file, options)
	if err != nil {
		return err
	}
	defer image.Close()
	r.printWarnings(image.Warnings)
	switch {
	case in.GetSize() == 0:
		in.Size = image.Size
	case in.GetSize() < image.Size:
		return usagef("image %s: has %s, which does not fit into %s", file, cairn.FormatSize(image.Size), cairn.FormatSize(in.GetSize()))
	}
	if in.GetSectorSize() == 0 {
		if in.SectorSize, err = image.DetectSectorSize(ctx); err != nil {
			return err
		}
	}
	started, err := r.ImportVolume(ctx, in)
	if err != nil {
		return err
	}
	r.printNotes(shareRef(started.GetVolume()), started.GetNotes())
	err = r.runVolumeImportOrExport(ctx, volumes.withKindPrefix(in.GetName()), started.GetTask(), func(ctx context.Context, disk imagecopy.Disk) error {
		if size := in.GetSectorSize(); size != 0 && size != cmp.Or(disk.SectorSize, cairn.DefaultSectorSize) { // An old leader has ignored it.
			return fmt.Errorf("its data needs %d-byte sectors; use a type with %s=%[1]d, or upgrade every node first: %[3]w", size, cairn.SpecSectorSize, cairn.ErrUpgrade)
		}
		return disk.Write(ctx, image, in.GetSize())
	})
	if err != nil {
		return err
	}
	found, err := r.GetShare(ctx, &pb.GetShareRequest{Share: started.GetVolume().GetId()})
	if err != nil {
		return err
	}
	if in.GetSectorSize() == cairn.LargeSectorSize {
		r.notef("%s: has %d-byte sectors, like its image", shareRef(found.GetShare()), in.GetSectorSize())
	}
	r.noteSingleCopies(ctx, found.GetShare())
	r.printWarnings(found.GetShare().GetTask().GetWarnings())
	return r.print(shareView.newRowResult(found.GetShare()))
}

func (r *runner) openImage(ctx context.Context, file string, options diskimage.Options) (*diskimage.Image, error) {
	switch {
	case file != "-":
		return diskimage.Open(ctx, file, options)
	case r.Terminal(r.Stdin):
		return nil, usagef("image: standard input is a terminal; redirect an image to it, or name a file")
	}
	return diskimage.OpenStream(ctx, r.Stdin, options)
}

func (a *App) newVolumeExportCmd() *cobra.Command {
	format := diskimage.QCOW2
	var cmd *cobra.Command
	cmd = a.newCommand(commandSpec{
		use: "export", args: []arg{volumeArg, {name: "FILE"}}, short: "Copy a volume to a disk image",
		long: `Copy a volume to a disk image, with qemu-img on this machine. Holes are preserved. The volume must be detached. To
export an attached one, export a copy: cairn volume create --from-snapshot. FILE must not exist; it appears when it is
complete.

Without --format, the extension of FILE selects the format: .raw, .img or .iso (all raw), .qcow2, .vdi, .vhd, .vhdx or .vmdk.`,
		example:  "cairn volume export db disk.qcow2",
		features: withProject | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			declared := ""
			if cmd.Flags().Changed("format") {
				declared = format
			}
			return exportVolume(ctx, r, volumes.withKindPrefix(args[0]), args[1], declared)
		},
	})
	cmd.Flags().Var(&enumFlag{&format, diskimage.Formats()}, "format", "`FORMAT` of the image: "+strings.Join(diskimage.Formats(), ", "))
	mustRegisterCompletion(cmd, "format", cobra.FixedCompletions(diskimage.Formats(), cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

func exportVolume(ctx context.Context, r *runner, ref, file, declared string) error {
	format, err := diskimage.ChooseExportFormat(filepath.Base(file), declared)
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
		return explainOldServerError(err)
	}
	size := started.GetTask().GetSize()
	err = r.runVolumeImportOrExport(ctx, ref, started.GetTask(), func(ctx context.Context, disk imagecopy.Disk) error { return image.CopyFrom(ctx, disk.Disk, size) })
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
