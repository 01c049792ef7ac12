// Package iscsitest provides initiators and shared checks for testing iSCSI targets. It uses the
// third-party libiscsi clients qemu-io and iscsi-test-cu, and a minimal initiator of its own.
package iscsitest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// host is a qemu-io process that has the volume open and runs one command at a time.
type host struct {
	stdin io.Writer
	lines <-chan string
}

// Login connects to a target with qemu-io. It is meant for drivertest.VolumeHarness.Login.
func Login(t *testing.T, at cairn.ExportLocation, as cairn.AccessRule, secret string) (drivertest.Host, error) {
	t.Helper()
	where, err := url.Parse(at.URL)
	if err != nil {
		t.Fatal(err)
	}
	target, lun, _ := strings.Cut(strings.TrimPrefix(where.Path, "/"), "/")
	options := fmt.Sprintf("driver=iscsi,transport=tcp,portal=%s,target=%s,lun=%s,initiator-name=%s", where.Host, target, lun, as.Initiator)
	var args []string
	if secret != "" {
		chap := cairn.AttachmentCHAP(as.ID, secret)
		args, options = []string{"--object", "secret,id=chap,data=" + chap.Password}, options+",user="+chap.User+",password-secret=chap"
	}
	if as.Level == cairn.AccessRO {
		args = append(args, "-r")
	}
	h, err := startQemuIO(t, append(args, "--image-opts", options))
	if err != nil {
		t.Fatal(err)
	}
	_, err = h.Size(t.Context())
	return h, err
}

// startQemuIO starts qemu-io, which runs until the test ends.
func startQemuIO(t *testing.T, args []string) (*host, error) {
	commands, stdin, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	reader, output := io.Pipe()
	process, err := tool.Start(tool.Spec{Name: "qemu-io", Args: args, Stdin: commands, Stdout: output, Stderr: output})
	if err = errors.Join(err, commands.Close()); err != nil {
		return nil, errors.Join(err, stdin.Close())
	}
	lines := make(chan string, 100)
	go func() {
		defer close(lines)
		for scanner := bufio.NewScanner(reader); scanner.Scan(); {
			lines <- scanner.Text()
		}
	}()
	go func() {
		// Ignore the exit status: qemu-io's last output line reports any failure.
		_ = process.Wait()
		_ = output.Close()
	}()
	t.Cleanup(func() {
		if err := errors.Join(process.Kill(), stdin.Close()); err != nil {
			t.Error(err)
		}
	})
	return &host{stdin, lines}, nil
}

// runCommand sends a command to qemu-io and returns the submatches of the first output line that
// matches want.
func (h *host) runCommand(ctx context.Context, command string, want *regexp.Regexp) ([]string, error) {
	if _, err := fmt.Fprintln(h.stdin, command); err != nil {
		return nil, err
	}
	for {
		select {
		case line, ok := <-h.lines:
			if found := want.FindStringSubmatch(line); found != nil {
				return found, nil
			}
			if !ok || strings.Contains(line, "failed") || strings.Contains(line, "Failed") || strings.Contains(line, "read-only") {
				return nil, fmt.Errorf("qemu-io: %s: %q", command, line)
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

var (
	ioDonePattern = regexp.MustCompile(`^(?:qemu-io> )*(?:wrote|read) \d+/\d+ bytes`)
	lengthPattern = regexp.MustCompile(`^(?:qemu-io> )*([\d.]+) (KiB|MiB|bytes)$`)
)

// Write implements drivertest.Host, with FUA.
func (h *host) Write(ctx context.Context, block int, with byte) error {
	_, err := h.runCommand(ctx, fmt.Sprintf("write -f -P %d %d %d", with, block*drivertest.VolumeBlock, drivertest.VolumeBlock), ioDonePattern)
	return err
}

// Read implements drivertest.Host.
func (h *host) Read(ctx context.Context, block int, want byte) (bool, error) {
	_, err := h.runCommand(ctx, fmt.Sprintf("read -P %d %d %d", want, block*drivertest.VolumeBlock, drivertest.VolumeBlock), ioDonePattern)
	return err == nil, err
}

// Size implements drivertest.Host.
func (h *host) Size(ctx context.Context) (int64, error) {
	found, err := h.runCommand(ctx, "length", lengthPattern)
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseFloat(found[1], 64)
	return int64(n * map[string]float64{"bytes": 1, "KiB": 1 << 10, "MiB": 1 << 20}[found[2]]), err
}
