package cli

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestWarningAboutUnservedAddress(t *testing.T) {
	for name, c := range map[string]struct {
		service, portal, state string
		isWarned               bool
	}{
		"node's own address": {"10.0.0.5/24", "10.0.0.1:10809", "active", true},
		"service address":    {"fd00::5/64", "[fd00::5]:10809", "active", false},
		"not applied yet":    {"10.0.0.5/24", "10.0.0.1:10809", "applying", false},
		"no service address": {"", "10.0.0.1:10809", "active", false},
	} {
		var out strings.Builder
		(&App{Stderr: &out}).warnAboutUnservedAddress("volume/db", &pb.AttachVolumeResponse{ServiceAddress: c.service, Attachment: &pb.Attachment{
			State: c.state, Connection: &pb.Connection{Data: &pb.ConnectionData{TargetPortal: c.portal}},
		}})
		if (out.Len() > 0) != c.isWarned {
			t.Errorf("%s: printed %q", name, &out)
		}
	}
}

func TestAttachFormatsRejectUnknownProtocol(t *testing.T) {
	attachment := &pb.Attachment{Connection: &pb.Connection{DriverVolumeType: "aoe", Data: &pb.ConnectionData{TargetPortal: "127.0.0.1:1"}}}
	for _, name := range []string{attachAsQEMU, attachAsLibvirt} {
		if text, err := (attachFormat{name: name}).render(&runner{}, attachment, false); !errors.Is(err, cairn.ErrNotSupported) {
			t.Errorf("--format %s: got %q, %v; want an error about the protocol", name, text, err)
		}
	}
}
