package fsm

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Limits of a security service.
const (
	MaxServicePassword  = 254 // net(8) reads no more
	MaxDirectoryServers = 8
	maxDirectoryText    = 512
	// sealingOverhead allows for a nonce and an authentication tag.
	sealingOverhead = 64
)

// CreateSecurityService creates a service. It may be incomplete: a share server that uses it then
// reports what is missing.
type CreateSecurityService struct{ Service cairn.SecurityService }

// UpdateSecurityService changes a service, also while share servers use it. A nil field is left
// unchanged.
type UpdateSecurityService struct {
	ID cairn.SecurityServiceID
	DetailsUpdate
	Kind           *cairn.SecurityServiceKind
	Directory      *cairn.Directory
	SealedPassword *[]byte
}

// DeleteSecurityService removes a service that is attached to no network.
type DeleteSecurityService struct{ ID cairn.SecurityServiceID }

func (*CreateSecurityService) opCode() Op { return OpCreateSecurityService }
func (c *CreateSecurityService) idempotencyTarget() string {
	return "securityservice/" + string(c.Service.Project) + "/" + c.Service.Name
}

func (*UpdateSecurityService) opCode() Op                  { return OpUpdateSecurityService }
func (c *UpdateSecurityService) idempotencyTarget() string { return "securityservice/" + string(c.ID) }

func (*DeleteSecurityService) opCode() Op                  { return OpDeleteSecurityService }
func (c *DeleteSecurityService) idempotencyTarget() string { return "securityservice/" + string(c.ID) }

// NetworksUsing returns the networks to which the service is attached, ordered by name.
func (v *View) NetworksUsing(s *cairn.SecurityService) (using []*cairn.ShareNetwork) {
	for n := range v.ShareNetworks(s.Project) {
		if slices.Contains(n.SecurityServices, s.ID) {
			using = append(using, n)
		}
	}
	return using
}

func (c *CreateSecurityService) apply(tx *Tx) (string, error) {
	row := c.Service
	if err := tx.initDetails(row.Ref(), row.Project, &row.Details); err != nil {
		return "", err
	}
	if err := tx.putSecurityService(&row); err != nil {
		return "", err
	}
	tx.emitEvent("securityservice.created", row.Project, row.Ref(), row.Name)
	return string(row.ID), nil
}

func (c *UpdateSecurityService) apply(tx *Tx) (string, error) {
	old := tx.SecurityService(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindSecurityService, c.ID)
	}
	row, networks := *old, tx.NetworksUsing(old)
	if err := c.applyTo(tx, cairn.KindSecurityService, &row.Details); err != nil {
		return "", err
	}
	row.Kind, row.Directory = *cmp.Or(c.Kind, &old.Kind), *cmp.Or(c.Directory, &old.Directory)
	row.SealedPassword, row.UpdatedAt = *cmp.Or(c.SealedPassword, &old.SealedPassword), tx.meta.At
	if row.Kind != old.Kind && len(networks) > 0 {
		return "", wrapf(cairn.ErrInUse, "%s: is attached to %s; detach it to change its kind", old.Ref(), networks[0].Ref())
	}
	if err := tx.putSecurityService(&row); err != nil {
		return "", err
	}
	if c.Directory != nil || c.SealedPassword != nil {
		for _, n := range networks {
			tx.reconfigureServers(n.ID)
		}
	}
	tx.emitEvent("securityservice.updated", row.Project, row.Ref(), row.Name)
	return string(row.ID), nil
}

// putSecurityService validates and writes a service.
func (tx *Tx) putSecurityService(s *cairn.SecurityService) error {
	switch other := tx.SecurityServiceByName(s.Project, s.Name); {
	case other != nil && other.ID != s.ID:
		return wrapf(cairn.ErrExists, "%s: exists in project %s", other.Ref(), s.Project)
	case s.Kind != cairn.SecurityActiveDirectory && s.Kind != cairn.SecurityKerberos && s.Kind != cairn.SecurityLDAP:
		return wrapf(cairn.ErrInvalid, "%s: kind %.40q: want active_directory, kerberos or ldap", s.Ref(), s.Kind)
	case max(len(s.Servers), len(s.DNS), len(s.NFSSecurity)) > MaxDirectoryServers:
		return wrapf(cairn.ErrInvalid, "%s: want at most %d servers, name servers and NFS flavours each", s.Ref(), MaxDirectoryServers)
	case len(s.SealedPassword) > MaxServicePassword+sealingOverhead:
		return wrapf(cairn.ErrInvalid, "%s: password: want up to %d bytes", s.Ref(), MaxServicePassword)
	}
	for _, text := range directoryTexts(&s.Directory) {
		if err := checkText(s.Ref().String()+": setting", text, maxDirectoryText, false); err != nil {
			return err
		}
	}
	for _, flavour := range s.NFSSecurity {
		if !slices.Contains([]string{"sys", "krb5", "krb5i", "krb5p"}, flavour) {
			return wrapf(cairn.ErrInvalid, "%s: NFS security %.40q: want sys, krb5, krb5i or krb5p", s.Ref(), flavour)
		}
	}
	putRow(tx, tx.securityServices, s)
	return nil
}

func directoryTexts(d *cairn.Directory) []string {
	return slices.Concat([]string{d.Domain, d.User, d.OU}, d.Servers, d.DNS, d.NFSSecurity)
}

func (c *DeleteSecurityService) apply(tx *Tx) (string, error) {
	s := tx.SecurityService(c.ID)
	if s == nil {
		return "", notFoundError(cairn.KindSecurityService, c.ID)
	}
	if networks := tx.NetworksUsing(s); len(networks) > 0 {
		return "", wrapf(cairn.ErrInUse, "%s: is attached to %s; detach it first", s.Ref(), networks[0].Ref())
	}
	removeRow(tx, tx.securityServices, string(c.ID))
	tx.emitEvent("securityservice.deleted", s.Project, s.Ref(), s.Name)
	return string(c.ID), nil
}

// checkDomainRule validates a rule that names a user or group of a domain. It rejects the
// characters that Windows forbids in account names, and those that Samba would interpret.
func checkDomainRule(to ruleTarget, who string) error {
	if !to.share.Protocol.Traits().Logins {
		return wrapf(cairn.ErrNotSupported, "%s: domain rules are for smb, not %s; use an ip rule", to.ref(), to.share.Protocol)
	}
	if err := checkText("domain account", who, cairn.MaxNameLength, false); err != nil {
		return err
	}
	parts := strings.Split(who, `\`)
	isBlankOrPadded := func(part string) bool { return part == "" || strings.TrimSpace(part) != part }
	if len(parts) > 2 || slices.ContainsFunc(parts, isBlankOrPadded) || strings.ContainsAny(who, `"%@+,;/[]:|=*?<>`) {
		return wrapf(cairn.ErrInvalid, `domain account %.80q: want NAME or DOMAIN\NAME, without any of "%%@+,;/[]:|=*?<>`, who)
	}
	if lower := strings.ToLower(who); strings.HasPrefix(lower, "s-1-5-") || slices.Contains([]string{"s-1-1-0", "everyone", "authenticated users"}, lower) {
		return wrapf(cairn.ErrInvalid, `domain account %.80q: want the name of a user or group of the domain, such as "Domain Users", not a SID or a well-known group`, who)
	}
	return nil
}
