package connector

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// openISCSI is the kernel's iSCSI initiator.
type openISCSI struct {
	iface     string // interface of open-iscsi; "" for TCP
	targetsOf func(cairn.ShareID) []string
}

func (o openISCSI) Connect(ctx context.Context, to *pb.ConnectionData) (string, error) {
	return disk.Login{Interface: o.iface, Portal: to.GetTargetPortal(), Target: to.GetTargetIqn(), LUN: int(to.GetTargetLun()), CHAP: cairn.CHAP{
		User: to.GetAuthUsername(), Password: to.GetAuthPassword(), TargetUser: to.GetTargetAuthUsername(), TargetPassword: to.GetTargetAuthPassword(),
	}}.Connect(ctx)
}

func (o openISCSI) Find(volume cairn.ShareID) (string, error) {
	for _, target := range o.targetsOf(volume) {
		if device, err := disk.Session(target, iscsi.LUN); err != nil || device != "" {
			return device, err
		}
	}
	return "", nil
}

func (o openISCSI) Disconnect(ctx context.Context, volume cairn.ShareID) error {
	for _, target := range o.targetsOf(volume) {
		if err := logOut(ctx, target); err != nil {
			return err
		}
	}
	return nil
}

func (o openISCSI) Abort(ctx context.Context, volume cairn.ShareID) (err error) {
	for _, target := range o.targetsOf(volume) {
		device, findErr := disk.Session(target, iscsi.LUN)
		if err = errors.Join(err, findErr); device != "" {
			err = errors.Join(err, disk.Logout(ctx, target))
		}
	}
	return err
}

func logOut(ctx context.Context, target string) error {
	device, err := disk.Session(target, iscsi.LUN)
	if err != nil || device == "" {
		return err
	}
	d, err := disk.FindISCSIDevice(device)
	if err == nil {
		err = d.Settle(ctx)
	}
	if err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return err
	}
	return disk.Logout(ctx, target)
}

func iscsiForQEMU(d Disk, id, _ string) QEMUOptions { return iscsiOptions(d.Attachment, id+"-chap") }

// iscsiOptions returns options for QEMU's iSCSI driver, which Debian packages separately. secretID
// names the object that holds the password.
func iscsiOptions(a *pb.Attachment, secretID string) QEMUOptions {
	at := a.GetConnection().GetData()
	return QEMUOptions{
		Object: fmt.Sprintf("secret,id=%s,data=%s", secretID, at.GetAuthPassword()),
		Blockdev: fmt.Sprintf("driver=iscsi,transport=tcp,portal=%s,target=%s,lun=%d,initiator-name=%s,user=%s,password-secret=%s",
			at.GetTargetPortal(), at.GetTargetIqn(), at.GetTargetLun(), strings.ReplaceAll(a.GetInitiator(), ",", ",,"), at.GetAuthUsername(), secretID),
	}
}

func iscsiForLibvirt(d Disk) LibvirtSource {
	usage := "cairn-" + d.Attachment.GetId()
	return LibvirtSource{
		Attributes: fmt.Sprintf("protocol='iscsi' name='%s/%d'", escapeXML(d.GetTargetIqn()), d.GetTargetLun()),
		Children: []string{
			fmt.Sprintf("<initiator><iqn name='%s'/></initiator>", escapeXML(d.Attachment.GetInitiator())),
			fmt.Sprintf("<auth username='%s'><secret type='iscsi' usage='%s'/></auth>", escapeXML(d.GetAuthUsername()), escapeXML(usage)),
		},
		Needs: "a libvirt secret for iSCSI with the target " + usage + "; its value is auth_password in -o json",
	}
}

func withISCSITarget(_ context.Context, a *pb.Attachment, _ *x509.CertPool, use func(Target) error) error {
	o := iscsiOptions(a, "cairn")
	return use(Target{Options: o.Blockdev, Object: o.Object, Secret: a.GetConnection().GetData().GetAuthPassword()})
}
