package diskimage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Disk describes a volume to qemu-img.
type Disk struct {
	Options string // value for qemu-img's --image-opts
	Object  string // value for qemu-img's --object; may be empty
	Secret  string // text to redact from errors
	HasData bool   // false if the disk reads as zeros
}

func (d Disk) qemuImgArgs(name string, args ...string) []string {
	if d.Object == "" {
		return append([]string{name}, args...)
	}
	return append([]string{name, "--object", d.Object}, args...)
}

// EscapeQEMUOption quotes a value in a list of QEMU options.
func EscapeQEMUOption(value string) string { return strings.ReplaceAll(value, ",", ",,") }

// CopyTo writes the first size bytes of the image to a disk. Unless the disk has data, it skips
// zeros, so a thin disk stays thin. size must be a multiple of SectorSize, and may be less than the
// size of the image only for raw images. The data is not durable on return, because qemu-img
// ignores the result of its last flush.
func (i *Image) CopyTo(ctx context.Context, disk Disk, size int64) error {
	if size == 0 {
		return nil
	}
	source := i.qemuOptions()
	if size < i.Size {
		source += fmt.Sprintf(",size=%d", size)
	}
	args := []string{"-n", "-t", "writeback", "--image-opts", "--target-image-opts"}
	if !disk.HasData {
		args = append(args, "--target-is-zero")
	}
	_, err := i.runQemuImg(ctx, disk.Secret, disk.qemuImgArgs("convert", append(args, source, disk.Options)...)...)
	return err
}

// TrailingPartialSector returns the bytes after the last complete sector. Only raw images can have
// any.
func (i *Image) TrailingPartialSector() ([]byte, error) {
	tail := make([]byte, i.Size%SectorSize)
	if _, err := i.file.ReadAt(tail, i.Size-int64(len(tail))); err != nil {
		return nil, fmt.Errorf("image %s: %w", i.label, err)
	}
	return tail, nil
}

// runQemuImg runs qemu-img and returns its standard output, even if it fails.
func runQemuImg(ctx context.Context, secret string, args ...string) ([]byte, error) {
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "qemu-img", Args: args, Redact: []string{secret}})
	var exit *tool.ExitError
	switch {
	case ctx.Err() != nil:
		return nil, fmt.Errorf("qemu-img: %w", ctx.Err())
	case errors.Is(err, cairn.ErrNotSupported):
		return nil, errNotInstalled("qemu-img", "qemu-utils")
	case errors.As(err, &exit) && exit.Code > 0:
		text := string(bytes.TrimSpace(exit.Stderr))
		if text == "" { // qemu-img compare reports differences on stdout.
			text = "qemu-img: " + string(bytes.TrimSpace(exit.Stdout))
		}
		if secret != "" {
			text = strings.ReplaceAll(text, secret, "***")
		}
		return exit.Stdout, userErrorf(cairn.ErrPrecondition, "%s", text)
	}
	return result.Stdout, err
}

func errNotInstalled(program, pkg string) error {
	return userErrorf(cairn.ErrPrecondition, "%s: is not installed on this machine; the package is %s", program, pkg)
}
