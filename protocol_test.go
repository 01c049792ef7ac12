package cairn_test

import (
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestListedProtocolsHaveTraits(t *testing.T) {
	for _, format := range []cairn.Format{cairn.FormatFiles, cairn.FormatBlock} {
		for _, protocol := range cairn.Protocols(format) {
			if traits := protocol.Traits(); traits.Format != format || traits.Title == "" {
				t.Errorf("protocol %s of format %s has the traits %+v", protocol, format, traits)
			}
		}
	}
}
