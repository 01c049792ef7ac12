package attach

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func attachmentOver(protocol string) *pb.Attachment {
	return &pb.Attachment{Id: "a1", Volume: "v1", Urls: []string{protocol + "://127.0.0.1:1/v1"}, Connection: &pb.Connection{DriverVolumeType: protocol}}
}

func TestConnectRejectsUnknownProtocol(t *testing.T) {
	_, err := ConnectWith(t.Context(), attachmentOver("aoe"), filepath.Join(t.TempDir(), "relay"), nil)
	if !errors.Is(err, cairn.ErrNotSupported) || errors.Is(err, ErrRelay) {
		t.Errorf("ConnectWith() = %v, want an error about the protocol", err)
	}
}

func TestRelayEndsForOtherProtocols(t *testing.T) {
	for protocol, want := range map[string]error{"nbd": nil, "iscsi": errNotRelayed, "aoe": errNotRelayed} {
		synctest.Test(t, func(t *testing.T) {
			relay := &Relay{Volume: "v1", Attachment: "a1"}
			volume := &locator{
				query: func(context.Context) (string, error) {
					return relay.selectURL([]*pb.Attachment{attachmentOver(protocol)})
				},
				dial: func(context.Context, string) (*nbd.Client, error) { return &nbd.Client{}, nil },
			}
			ctx, cancel := context.WithTimeout(t.Context(), outage)
			defer cancel()
			if _, err := volume.connect(ctx); !errors.Is(err, want) {
				t.Errorf("%s: connect() = %v, want %v", protocol, err, want)
			}
		})
	}
}
