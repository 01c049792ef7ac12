package samba

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairn-storage/cairn/drivers/record"
)

// writeAddressConfigs writes the configuration file of each service address, to which the processes of
// its clients switch. Those cannot switch back, so a former address keeps a file that offers all
// shares. The caller holds e.mu.
func (e *Exporter) writeAddressConfigs() error {
	offered := make(map[netip.Addr]map[string]service) // nil for a former address
	for addr := range e.addressConfigs {
		offered[addr] = nil
	}
	for name, entry := range e.record.Served() {
		addr := entry.Spec.Address.Addr()
		if !addr.IsValid() || slices.Contains(e.config.ServiceAddresses, addr) {
			continue
		}
		if offered[addr] == nil {
			offered[addr] = make(map[string]service)
		}
		if s, isServed := e.services[name]; isServed {
			offered[addr][name] = s
		}
	}
	for addr, services := range offered {
		// A helper process builds the browse list, and does not know the address in Samba 4.17. With
		// its own directories, each address gets its own helper, which reads this file.
		helperDir := filepath.Join(e.server.dir, "rpc-"+addr.String())
		text := fmt.Sprintf("[global]\n\tavailable = %t\n\tinclude = %s\n[global]\n\tpid directory = %[3]s\n\tncalrpc dir = %[3]s\n",
			services == nil, filepath.Join(e.server.dir, configFile), helperDir)
		if services != nil {
			settings, err := e.writeAddressLogins(addr, services)
			if err != nil {
				return err
			}
			text += settings
		}
		// The sections are complete, because Samba drops the options of modules when a section recurs.
		text += string(e.config.renderServices(e.server.dir, services, e.aliases, e.domain, "\tavailable = yes\n"))
		if text == e.addressConfigs[addr] {
			continue
		}
		if err := os.MkdirAll(helperDir, 0o755); err != nil {
			return err
		}
		if err := record.WriteFile(filepath.Join(e.server.dir, configFile+"."+addr.String()), []byte(text), 0o600); err != nil {
			return err
		}
		e.addressConfigs[addr] = text
	}
	return nil
}
