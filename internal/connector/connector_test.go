package connector

import (
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestEveryBlockProtocolHasCompleteConnector(t *testing.T) {
	for _, protocol := range cairn.Protocols(cairn.FormatBlock) {
		if protocol.Traits().PortNames {
			continue
		}
		c, err := For(&pb.Attachment{Connection: &pb.Connection{DriverVolumeType: string(protocol)}})
		if err != nil || c.IsRelayed == (c.Initiator != nil) || (c.QEMU == nil || c.Libvirt == nil) != protocol.Traits().Multipath || c.WithTarget == nil {
			t.Errorf("connector of %s: %+v, %v", protocol, c, err)
		}
	}
}
