package lio

import (
	"fmt"
	"testing"
	"testing/fstest"
)

func TestFindPortsOmitsPortsThatCannotBeTargets(t *testing.T) {
	const qlogic = "bus/pci/drivers/qla2xxx/0000:03:00.0/host3/fc_host/host3/"
	for mode, want := range map[string]string{
		"exclusive": "[{2000020000000001 fc}]",
		"disabled":  "[{2000020000000001 fc} {21000024ff000003 qla2xxx}]",
	} {
		sys := make(fstest.MapFS)
		for name, text := range map[string]string{
			"module/qla2xxx/parameters/qlini_mode": mode,
			"class/fc_host/host1/port_name":        "0x2000020000000001", "class/fc_host/host1/symbolic_name": "fcoe v0.1 over eth0",
			"class/fc_host/host2/port_name": "0x10000090fa000002", "class/fc_host/host2/symbolic_name": "Emulex LPe16002",
			"class/fc_host/host3/port_name": "0x21000024ff000003", qlogic + "port_name": "0x21000024ff000003",
		} {
			sys[name] = &fstest.MapFile{Data: []byte(text + "\n")}
		}
		if got, err := FindPorts(sys); err != nil || fmt.Sprint(got) != want {
			t.Errorf("qlini_mode=%s: got %v, %v; want %s", mode, got, err, want)
		}
	}
}
