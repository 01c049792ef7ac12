package imagecopy

import (
	"errors"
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
