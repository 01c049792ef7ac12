package node

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestClusterCanEnableEveryBlockProtocol(t *testing.T) {
	for _, protocol := range cairn.Protocols(cairn.FormatBlock) {
		config, err := neutralConfig().withProtocol(&cairn.Setting{Section: string(protocol)})
		if err != nil || config.blockSection(protocol) == nil {
			t.Errorf("protocol %s with its defaults: has no valid section: %v", protocol, err)
		}
	}
}

func TestUnknownProtocolHasNoServer(t *testing.T) {
	if _, err := new(Node).openProtocol(t.Context(), "aoe", Config{}); !errors.Is(err, cairn.ErrUpgrade) {
		t.Errorf("openProtocol() = %v, want an error about the protocol", err)
	}
}
