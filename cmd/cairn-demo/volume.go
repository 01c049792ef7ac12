package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/drivers/tool"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	volumeName = "disk"
	volumeSize = int64(64 << 20)
	// copier is the libnbd program that copies between files and NBD servers.
	copier      = "nbdcopy"
	copyTimeout = time.Minute
	requestSize = 1 << 20
)

// demonstrateVolumeRevert writes, snapshots, overwrites and reverts a volume, then compares every
// byte. The volume is reattached after the revert and gets a new URL.
func (d *demo) demonstrateVolumeRevert(ctx context.Context) (string, error) {
	copyDisk, client := d.copyWithLibnbd, copier
	if _, err := tool.Find(copier); errors.Is(err, cairn.ErrNotSupported) {
		copyDisk, client = d.copyWithBuiltinNBDClient, "Cairn's own NBD client ("+copier+" is not installed)"
	} else if err != nil {
		return "", err
	}
	files := filepath.Join(d.dir, "images")
	original, other, back := filepath.Join(files, "original"), filepath.Join(files, "other"), filepath.Join(files, "back")
	if err := d.createRandomDiskImages(files, original, other); err != nil {
		return "", err
	}
	if err := d.runCLI(ctx, nil, "volume", "create", volumeName, "--size", cairn.FormatSize(volumeSize)); err != nil {
		return "", err
	}
	url, err := d.attachVolume(ctx, files)
	if err != nil {
		return "", err
	}
	steps := []func() error{
		func() error { return copyDisk(ctx, original, url) },
		func() error { return d.runCLI(ctx, nil, "snapshot", "create", "volume/"+volumeName, snapshotName) },
		func() error { return copyDisk(ctx, other, url) },
		func() error { return d.runCLI(ctx, nil, "volume", "detach", volumeName) },
		func() error { return d.runCLI(ctx, nil, "volume", "revert", volumeName, snapshotName, "--yes") },
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return "", err
		}
	}
	if err := copyDisk(ctx, url, back); err == nil {
		return "", errors.New("a host that was detached can still read the volume")
	}
	if url, err = d.attachVolume(ctx, files); err != nil {
		return "", err
	}
	if err := copyDisk(ctx, url, back); err != nil {
		return "", err
	}
	sum, err := checksumIfFilesEqual(original, back)
	if err != nil {
		return "", err
	}
	for _, command := range [][]string{
		{"volume", "detach", volumeName}, {"snapshot", "delete", "volume/" + volumeName, snapshotName}, {"volume", "delete", volumeName, "--yes"},
	} {
		if err := d.runCLI(ctx, nil, command...); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("%s with %s, all the same; the URL from before it was detached is refused\nsha256: %x", cairn.FormatSize(volumeSize), client, sum), nil
}

// createRandomDiskImages creates disk images with random content, and the directory in which
// nbdcopy looks for the cluster's CA.
func (d *demo) createRandomDiskImages(dir string, paths ...string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("images: %w", err)
	}
	ca, err := d.cluster.CA()
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, "ca-cert.pem"), ca, 0o600); err != nil {
		return fmt.Errorf("images: %w", err)
	}
	data := make([]byte, volumeSize)
	for _, path := range paths {
		_, _ = rand.Read(data) // rand.Read never fails.
		if err := os.WriteFile(path, data, 0o600); err != nil {
			return fmt.Errorf("images: %w", err)
		}
	}
	return nil
}

// attachVolume attaches the volume and returns its URL for nbdcopy.
func (d *demo) attachVolume(ctx context.Context, certificates string) (string, error) {
	var attachment cairnv1.Attachment
	if err := d.runCLI(ctx, &attachment, "volume", "attach", volumeName); err != nil {
		return "", err
	}
	if len(attachment.GetUrls()) == 0 {
		return "", errors.New("the attachment has no URL")
	}
	return attachment.GetUrls()[0] + "?tls-certificates=" + certificates, nil
}

func (d *demo) copyWithLibnbd(ctx context.Context, from, to string) error {
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	_, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: copier, Args: []string{"--flush", from, to}})
	return err
}

func (d *demo) dialVolume(ctx context.Context, url string) (*nbd.Client, error) {
	ca, err := d.cluster.CA()
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return nbd.Dial(ctx, url, roots, copyTimeout)
}

// copyWithBuiltinNBDClient copies a file to the volume at a URL, or that volume to a file.
func (d *demo) copyWithBuiltinNBDClient(ctx context.Context, from, to string) error {
	url, isUpload := from, filepath.IsAbs(from)
	if isUpload {
		url = to
	}
	volume, err := d.dialVolume(ctx, url)
	if err != nil {
		return err
	}
	defer volume.Close() // Each write is already durable, so the error does not matter.
	data, transfer := make([]byte, volume.Size), volume.Read
	if isUpload {
		if data, err = os.ReadFile(from); err != nil {
			return err
		}
		transfer = volume.Write
	}
	for offset := 0; offset < len(data); offset += requestSize {
		if err := transfer(data[offset:min(offset+requestSize, len(data))], int64(offset)); err != nil {
			return fmt.Errorf("volume: offset %d: %w", offset, err)
		}
	}
	if isUpload {
		return nil
	}
	return os.WriteFile(to, data, 0o600)
}

func checksumIfFilesEqual(a, b string) (sum [sha256.Size]byte, err error) {
	x, err := os.ReadFile(a)
	if err != nil {
		return sum, err
	}
	y, err := os.ReadFile(b)
	if err != nil {
		return sum, err
	}
	if !bytes.Equal(x, y) {
		return sum, fmt.Errorf("mismatch: %s is not %s", b, a)
	}
	return sha256.Sum256(x), nil
}
