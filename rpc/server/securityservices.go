package server

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/seal"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// maxAttachedServices is the number of kinds, because a network has one service of each at
	// most.
	maxAttachedServices = 3
	// maxDirectoryBytes keeps oversized commands out of the Raft log. Package fsm limits each
	// field.
	maxDirectoryBytes = 16 << 10
)

type securityService struct {
	pb.UnimplementedSecurityServiceServiceServer
	*Server
}

// findSecurityService finds a service by ID, or by name in the project. It reports one that the
// caller may not see as not found.
func (c *caller) findSecurityService(v *fsm.View, text, project string) (*cairn.SecurityService, error) {
	switch {
	case text == "":
		return nil, fmt.Errorf("security service: name or ID is missing: %w", cairn.ErrInvalid)
	case isID(text):
		if s := v.SecurityService(cairn.SecurityServiceID(strings.ToLower(text))); s != nil && c.canSee(s.Project) {
			return s, nil
		}
		return nil, fmt.Errorf("security service %s: %w", text, cairn.ErrNotFound)
	}
	in, err := c.resolveProject(project)
	if err != nil {
		return nil, err
	}
	if s := v.SecurityServiceByName(in, text); s != nil {
		return s, nil
	}
	return nil, fmt.Errorf("security service %s: project %s has none with that name: %w", quoteTruncated(text), in, cairn.ErrNotFound)
}

func (c *caller) findSecurityServiceIDs(v *fsm.View, names []string, project cairn.ProjectID) (ids []cairn.SecurityServiceID, _ error) {
	if len(names) > maxAttachedServices {
		return nil, fmt.Errorf("security services: %d are named, but a share network has at most one of each kind: %w", len(names), cairn.ErrInvalid)
	}
	for _, name := range names {
		s, err := c.findSecurityService(v, name, string(project))
		if err != nil {
			return nil, err
		}
		ids = append(ids, s.ID)
	}
	return ids, nil
}

func securityServicePB(v *fsm.View, s *cairn.SecurityService) *pb.SecurityService {
	out := &pb.SecurityService{
		Id: string(s.ID), Project: string(s.Project), Name: s.Name, DisplayName: s.DisplayName, Description: s.Description, Annotations: s.Annotations,
		Kind: string(s.Kind), HasPassword: len(s.SealedPassword) > 0, Creator: s.Creator, CreatedAt: formatTimestamp(s.CreatedAt), UpdatedAt: formatTimestamp(s.UpdatedAt),
		Directory: &pb.Directory{Domain: s.Domain, Servers: s.Servers, Dns: s.DNS, User: s.User, Ou: s.OU, NfsSecurity: s.NFSSecurity},
	}
	for _, n := range v.NetworksUsing(s) {
		out.Networks, out.NetworkIds = append(out.Networks, n.Name), append(out.NetworkIds, string(n.ID))
	}
	return out
}

// lookUpSecurityServicePB returns the service that a command has changed.
func (c *caller) lookUpSecurityServicePB(v *fsm.View, id string) (*pb.SecurityService, error) {
	s := v.SecurityService(cairn.SecurityServiceID(id))
	if s == nil || !c.canSee(s.Project) {
		return nil, objectDeletedError(cairn.KindSecurityService, id)
	}
	return securityServicePB(v, s), nil
}

// updatedDirectory returns d with the named fields of a request, or with all of them if there are
// no names.
func updatedDirectory(d cairn.Directory, from *pb.Directory, fields []string) (cairn.Directory, error) {
	if size := proto.Size(from); size > maxDirectoryBytes {
		return d, fmt.Errorf("directory: has %d bytes, at most %d are allowed: %w", size, maxDirectoryBytes, cairn.ErrInvalid)
	}
	if len(fields) == 0 {
		fields = []string{"domain", "servers", "dns", "user", "ou", "nfs_security"}
	}
	for _, field := range fields {
		switch field {
		case "domain":
			d.Domain = from.GetDomain()
		case "servers":
			d.Servers = from.GetServers()
		case "dns":
			d.DNS = from.GetDns()
		case "user":
			d.User = from.GetUser()
		case "ou":
			d.OU = from.GetOu()
		case "nfs_security":
			d.NFSSecurity = from.GetNfsSecurity()
		default:
			return d, fmt.Errorf("directory field %s: want domain, servers, dns, user, ou or nfs_security: %w", quoteTruncated(field), cairn.ErrInvalid)
		}
	}
	return d, nil
}

// sealServicePassword validates and encrypts a password. Its errors never quote the password.
func (s *Server) sealServicePassword(id cairn.SecurityServiceID, password string) ([]byte, error) {
	if len(password) > fsm.MaxServicePassword || strings.ContainsFunc(password, unicode.IsControl) {
		return nil, fmt.Errorf("password: want up to %d bytes, without control characters: %w", fsm.MaxServicePassword, cairn.ErrInvalid)
	}
	return seal.Key(s.cfg.AttachmentKey).Seal(seal.ServicePassword, string(id), []byte(password))
}

// checkServiceUsable rejects a service with which no share server could work, unless the request
// allows that. The front ends of older nodes rely on it without asking.
func checkServiceUsable(v *fsm.View, s *cairn.SecurityService, allowIncomplete bool) error {
	isLDAP, hasPassword := s.Kind == cairn.SecurityLDAP, len(s.SealedPassword) > 0
	var problem string
	switch at := slices.IndexFunc(s.DNS, func(text string) bool { a, err := netip.ParseAddr(text); return err != nil || a.Zone() != "" }); {
	case !isLDAP && s.Kind != cairn.SecurityActiveDirectory && s.Kind != cairn.SecurityKerberos:
		problem = fmt.Sprintf("kind %s: want active_directory, kerberos or ldap", quoteTruncated(string(s.Kind)))
	case allowIncomplete || v.CommandVersion() < fsm.AllowIncompleteVersion:
		return nil
	case at >= 0:
		problem = fmt.Sprintf("name server %s: want an IP address", quoteTruncated(s.DNS[at]))
	case !isLDAP && (s.Domain == "" || s.User == "" || !hasPassword):
		problem = fmt.Sprintf("kind %s needs a domain, a user and a password", s.Kind)
	case len(s.Servers) == 0 && (s.Domain == "" || len(s.DNS) == 0):
		problem = "needs servers, or else a domain and the name servers that know it"
	case s.Domain == "" && s.OU == "":
		problem = "needs a search base (ou) or a domain"
	case (s.User != "") != hasPassword:
		problem = "needs both a user and a password, or neither"
	default:
		return nil
	}
	return fmt.Errorf("security service %s: %s: %w", s.Name, problem, cairn.ErrInvalid)
}

// CreateSecurityService creates a service, and stores its password encrypted.
func (s *securityService) CreateSecurityService(ctx context.Context, req *pb.CreateSecurityServiceRequest) (*pb.CreateSecurityServiceResponse, error) {
	who := callerOf(ctx)
	project, details, err := who.parseDetails(cairn.KindSecurityService, req)
	if err != nil {
		return nil, err
	}
	details.DisplayName = req.DisplayName
	row := cairn.SecurityService{ID: cairn.SecurityServiceID(newID()), Project: project, Details: details, Kind: cairn.SecurityServiceKind(req.GetKind())}
	if row.Directory, err = updatedDirectory(row.Directory, req.GetDirectory(), nil); err != nil {
		return nil, err
	}
	row.SealedPassword, err = s.sealServicePassword(row.ID, req.GetPassword())
	if err = cmp.Or(err, checkServiceUsable(s.cfg.State.View(), &row, req.GetAllowIncomplete())); err != nil {
		return nil, err
	}
	out, err := s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.CreateSecurityService{Service: row}))
	if err != nil {
		return nil, err
	}
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	service, err := who.lookUpSecurityServicePB(v, out.id)
	return &pb.CreateSecurityServiceResponse{Service: service}, err
}

// GetSecurityService returns one service.
func (s *securityService) GetSecurityService(ctx context.Context, req *pb.GetSecurityServiceRequest) (*pb.GetSecurityServiceResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	row, err := callerOf(ctx).findSecurityService(v, req.GetService(), req.GetProject())
	if err != nil {
		return nil, err
	}
	return &pb.GetSecurityServiceResponse{Service: securityServicePB(v, row)}, nil
}

// ListSecurityServices returns a page of services.
func (s *securityService) ListSecurityServices(ctx context.Context, req *pb.ListSecurityServicesRequest) (*pb.ListSecurityServicesResponse, error) {
	who := callerOf(ctx)
	project, err := who.resolveMultiProjectList(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	rows := filter(v.SecurityServices(project), func(row *cairn.SecurityService) bool { return who.canSee(row.Project) })
	services, next, err := paginate(rows, req.GetPageSize(), req.GetPageToken(),
		func(row *cairn.SecurityService) string { return string(row.Project) + "\x00" + row.Name },
		func(row *cairn.SecurityService) *pb.SecurityService { return securityServicePB(v, row) })
	return &pb.ListSecurityServicesResponse{Services: services, NextPageToken: next}, err
}

// UpdateSecurityService changes a service.
func (s *securityService) UpdateSecurityService(ctx context.Context, req *pb.UpdateSecurityServiceRequest) (*pb.UpdateSecurityServiceResponse, error) {
	who := callerOf(ctx)
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			old, err := who.findSecurityService(v, req.GetService(), req.GetProject())
			if err != nil {
				return nil, err
			}
			return s.planServiceUpdate(*old, req)
		},
		replay: func(id string) fsm.Command { return &fsm.UpdateSecurityService{ID: cairn.SecurityServiceID(id)} },
	})
	if err != nil {
		return nil, err
	}
	service, err := who.lookUpSecurityServicePB(out.view, out.id)
	return &pb.UpdateSecurityServiceResponse{Service: service}, err
}

func (s *securityService) planServiceUpdate(row cairn.SecurityService, req *pb.UpdateSecurityServiceRequest) (_ fsm.Command, err error) {
	cmd := &fsm.UpdateSecurityService{ID: row.ID, DetailsUpdate: fsm.DetailsUpdate{Name: req.Name, DisplayName: req.DisplayName, Description: req.Description}}
	if err := checkDetailsUpdate(cairn.KindSecurityService, cmd.DetailsUpdate); err != nil {
		return nil, err
	}
	if req.Kind != nil {
		row.Kind, cmd.Kind = cairn.SecurityServiceKind(req.GetKind()), &row.Kind
	}
	if req.GetDirectory() != nil || len(req.GetDirectoryFields()) > 0 {
		if row.Directory, err = updatedDirectory(row.Directory, req.GetDirectory(), req.GetDirectoryFields()); err != nil {
			return nil, err
		}
		cmd.Directory = &row.Directory
	}
	if req.Password != nil {
		if row.SealedPassword, err = s.sealServicePassword(row.ID, req.GetPassword()); err != nil {
			return nil, err
		}
		// The log would encode a pointer to a nil slice as no change.
		cmd.SealedPassword = new(append([]byte{}, row.SealedPassword...))
	}
	// An incomplete service can still be renamed.
	if cmd.Kind == nil && cmd.Directory == nil && cmd.SealedPassword == nil {
		return cmd, nil
	}
	return cmd, checkServiceUsable(s.cfg.State.View(), &row, req.GetAllowIncomplete())
}

// DeleteSecurityService deletes a service that no network uses.
func (s *securityService) DeleteSecurityService(ctx context.Context, req *pb.DeleteSecurityServiceRequest) (*pb.DeleteSecurityServiceResponse, error) {
	_, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			row, err := callerOf(ctx).findSecurityService(v, req.GetService(), req.GetProject())
			if err != nil {
				return nil, err
			}
			return &fsm.DeleteSecurityService{ID: row.ID}, nil
		},
		replay: func(id string) fsm.Command { return &fsm.DeleteSecurityService{ID: cairn.SecurityServiceID(id)} },
	})
	return &pb.DeleteSecurityServiceResponse{}, err
}
