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
		files := map[string]string{"module/qla2xxx/parameters/qlini_mode": mode, qlogic + "port_name": "0x21000024ff000003"}
		for i, port := range []struct{ mode, driver string }{{"Fabric", "fcoe v0.1"}, {"VN2VN", "fcoe v0.1"}, {"VN2VN", "bnx2fc (QLogic BCM57810) v2.12.13"}} {
			host := fmt.Sprintf("bus/fcoe/devices/ctlr_%d/host%[1]d/fc_host/host%[1]d/", i)
			files[fmt.Sprintf("bus/fcoe/devices/ctlr_%d/mode", i)] = port.mode
			files[host+"port_name"], files[host+"symbolic_name"] = fmt.Sprint("0x200002000000000", i), port.driver+" over eth0"
		}
		for name, text := range files {
			sys[name] = &fstest.MapFile{Data: []byte(text + "\n")}
		}
		if got, err := FindPorts(sys); err != nil || fmt.Sprint(got) != want {
			t.Errorf("qlini_mode=%s: got %v, %v; want %s", mode, got, err, want)
		}
	}
}
