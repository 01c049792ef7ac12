package imagecopy

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"io"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestWithDiskRejectsUnknownProtocol(t *testing.T) {
	attachment := &pb.Attachment{
		Urls: []string{"aoe://127.0.0.1:1/v1"}, Connection: &pb.Connection{DriverVolumeType: "aoe", Data: &pb.ConnectionData{TargetPortal: "127.0.0.1:1"}},
	}
	if err := WithDisk(t.Context(), attachment, nil, func(Disk) error { return nil }); !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("WithDisk() = %v, want an error about the protocol", err)
	}
}

func TestSpoolRejectsImageWithLargerSectors(t *testing.T) {
	// An accepted image gets as far as the attachment, which is not served.
	for name, test := range map[string]struct {
		image, volume int64
		want          error
	}{
		"larger":         {4096, 512, cairn.ErrInvalid},
		"volume without": {4096, 0, cairn.ErrInvalid},
		"same":           {4096, 4096, cairn.ErrPrecondition},
		"smaller":        {512, 4096, cairn.ErrPrecondition},
	} {
		disk := make([]byte, 1<<20)
		disk[446+4], disk[510], disk[511] = 0xee, 0x55, 0xaa
		copy(disk[test.image:], "EFI PART")
		open := func(context.Context) (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(disk)), nil }
		spool := NewSpool(t.TempDir(), x509.NewCertPool)
		if err := spool.Import(t.Context(), &pb.Attachment{SectorSize: test.volume}, 1<<20, true, "raw", open); !errors.Is(err, test.want) {
			t.Errorf("%s: Import() = %v, want %v", name, err, test.want)
		}
	}
}
