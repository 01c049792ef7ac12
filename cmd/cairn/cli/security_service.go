package cli

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var securityServiceView = view[*pb.SecurityService]{
	ref: func(s *pb.SecurityService) string { return kindRef(cairn.KindSecurityService, s.GetName()) },
	columns: []Column[*pb.SecurityService]{
		{Header: "NAME", Cell: func(_ formatter, s *pb.SecurityService) string { return s.GetName() }},
		{Header: "KIND", Cell: func(_ formatter, s *pb.SecurityService) string { return s.GetKind() }},
		{Header: "DOMAIN", Cell: func(_ formatter, s *pb.SecurityService) string { return s.GetDirectory().GetDomain() }},
		{Header: "NETWORKS", Cell: func(_ formatter, s *pb.SecurityService) string { return strings.Join(s.GetNetworks(), "\n") }},
		{Header: "AGE", Cell: func(f formatter, s *pb.SecurityService) string { return f.formatAge(s.GetCreatedAt()) }},
		{Header: "SERVERS", Wide: true, Cell: func(_ formatter, s *pb.SecurityService) string {
			return strings.Join(s.GetDirectory().GetServers(), "\n")
		}},
		{Header: "DNS", Wide: true, Cell: func(_ formatter, s *pb.SecurityService) string { return strings.Join(s.GetDirectory().GetDns(), "\n") }},
		{Header: "USER", Wide: true, Cell: func(_ formatter, s *pb.SecurityService) string { return s.GetDirectory().GetUser() }},
		{Header: "HAS-PASSWORD", Wide: true, Cell: func(_ formatter, s *pb.SecurityService) string { return formatBool(s.GetHasPassword()) }},
		{Header: "OU", Wide: true, Cell: func(_ formatter, s *pb.SecurityService) string { return s.GetDirectory().GetOu() }},
		{Header: "NFS-SECURITY", Wide: true, Cell: func(_ formatter, s *pb.SecurityService) string {
			return strings.Join(s.GetDirectory().GetNfsSecurity(), "\n")
		}},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, s *pb.SecurityService) string { return s.GetProject() }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, s *pb.SecurityService) string { return s.GetId() }},
		{Header: "DESCRIPTION", Wide: true, Cell: func(_ formatter, s *pb.SecurityService) string { return sanitizeLine(s.GetDescription()) }},
		displayNameColumn[*pb.SecurityService](),
	},
}

var serviceArg = arg{"SERVICE", completeSecurityServices}

func trimServicePrefixes(names ...string) []string {
	return mapToStrings(names, func(name string) string { return trimKindPrefix(cairn.KindSecurityService, name) })
}

func (r *runner) listSecurityServices(ctx context.Context, project string) ([]*pb.SecurityService, error) {
	return listAllPages(func(token string) ([]*pb.SecurityService, string, error) {
		resp, err := r.client.SecurityServices().ListSecurityServices(ctx, &pb.ListSecurityServicesRequest{Project: project, Read: r.readOptions(), PageToken: token})
		return resp.GetServices(), resp.GetNextPageToken(), err
	})
}

func completeSecurityServices(ctx context.Context, r *runner, _ []string) ([]string, error) {
	services, err := r.listSecurityServices(ctx, "")
	return mapToStrings(services, (*pb.SecurityService).GetName), err
}

func (a *App) newSecurityServiceCmd() *cobra.Command {
	return a.newParentCommand("security-service", "Active Directory, Kerberos and LDAP for share networks",
		a.newSecurityServiceCreateCmd(), a.newSecurityServiceListCmd(), a.newSecurityServiceShowCmd(), a.newSecurityServiceSetCmd(), a.newSecurityServiceDeleteCmd())
}

// directoryFlags are the settings of a security service.
type directoryFlags struct {
	cmd          *cobra.Command
	directory    pb.Directory
	passwordFile string
}

func (f *directoryFlags) register(cmd *cobra.Command) {
	f.cmd = cmd
	set, d := cmd.Flags(), &f.directory
	set.StringVar(&d.Domain, "domain", "", "DNS `NAME` of the domain; in upper case, it is the Kerberos realm")
	set.StringSliceVar(&d.Servers, "servers", nil, "`HOSTS` of the domain controllers, KDCs or LDAP servers (default: from DNS)")
	set.StringSliceVar(&d.Dns, "dns", nil, "`ADDRESSES` of the name servers in the share network")
	set.StringVar(&d.User, "user", "", "`ACCOUNT` that joins the domain, kadmin principal, or LDAP bind DN")
	set.StringVar(&d.Ou, "ou", "", "`CONTAINER` of the machine accounts, or LDAP search base")
	set.StringSliceVar(&d.NfsSecurity, "nfs-security", nil, "`FLAVOURS` that NFS clients may use: sys, krb5, krb5i, krb5p")
	set.StringVar(&f.passwordFile, "password-file", "", "`FILE` with the password of the user")
}

// changedFields returns the API's names of the settings whose flags were given.
func (f *directoryFlags) changedFields() []string {
	return slices.DeleteFunc([]string{"domain", "servers", "dns", "user", "ou", "nfs_security"}, func(field string) bool {
		return !f.cmd.Flags().Changed(strings.ReplaceAll(field, "_", "-"))
	})
}

func (a *App) newSecurityServiceCreateCmd() *cobra.Command {
	settings := &directoryFlags{}
	in := &pb.CreateSecurityServiceRequest{Directory: &settings.directory}
	kinds := completeFixed(string(cairn.SecurityActiveDirectory), string(cairn.SecurityKerberos), string(cairn.SecurityLDAP))
	cmd := a.newCommand(commandSpec{
		use: "create", args: []arg{{name: "NAME"}, {"KIND", kinds}}, short: "Create a security service", features: withOutput | withProject | withDryRun | noDeadline,
		long: `Create a security service. KIND is active_directory, kerberos or ldap. Share servers contact it once you attach it to their
network: see cairn share-network attach.

The password of --user is read from --password-file, the terminal or stdin. It is stored encrypted, and never shown.`,
		example: "cairn security-service create corp active_directory --domain corp.example.com --dns 10.0.0.2 --user joiner",
		run: func(ctx context.Context, r *runner, args []string) (err error) {
			in.Mutation, in.Name, in.Kind = r.newMutationOptions(), args[0], args[1]
			if in.GetDirectory().GetUser() != "" || settings.passwordFile != "" {
				if in.Password, err = r.readNewPassword(ctx, settings.passwordFile); err != nil {
					return err
				}
			}
			resp, err := r.client.SecurityServices().CreateSecurityService(ctx, in)
			if err != nil {
				return err
			}
			r.printIfDryRun("create %s", securityServiceView.ref(resp.GetService()))
			return r.print(securityServiceView.newRowResult(resp.GetService()))
		},
	})
	settings.register(cmd)
	cmd.Flags().StringVar(&in.Description, "description", "", "free-form description")
	addDisplayNameFlag(cmd, &in.DisplayName)
	return cmd
}

func (a *App) newSecurityServiceListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List security services", features: withOutput | withProject | withStale,
		run: func(ctx context.Context, r *runner, _ []string) error {
			services, err := r.listSecurityServices(ctx, "")
			if err != nil {
				return err
			}
			return r.print(securityServiceView.newListResult(services, r.appendProjectName("no security services")))
		},
	})
}

func (a *App) newSecurityServiceShowCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "show", args: []arg{serviceArg}, short: "Show a security service, without its password", features: withOutput | withProject | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.GetSecurityServiceRequest{Service: trimKindPrefix(cairn.KindSecurityService, args[0]), Read: r.readOptions()}
			resp, err := r.client.SecurityServices().GetSecurityService(ctx, in)
			if err != nil {
				return err
			}
			return r.print(securityServiceView.newDetailResult(resp.GetService()))
		},
	})
}

func (a *App) newSecurityServiceSetCmd() *cobra.Command {
	in, settings, asksPassword := &pb.UpdateSecurityServiceRequest{}, &directoryFlags{}, false
	cmd := a.newCommand(commandSpec{
		use: "set", args: []arg{serviceArg}, short: "Change a security service", features: withOutput | withProject | withDryRun | withWait,
		long: `Change the given settings of a security service, and wait until the share servers that use it have applied them. An empty
value clears a setting, and --user '' also removes the password.`,
		example: `
cairn security-service set corp --ask-password
cairn security-service set corp --dns 10.0.0.2,10.0.0.3`,
		run: func(ctx context.Context, r *runner, args []string) (err error) {
			if in.DirectoryFields = settings.changedFields(); len(in.GetDirectoryFields()) > 0 {
				in.Directory = &settings.directory
			}
			if asksPassword || settings.passwordFile != "" {
				in.Password = new(string)
				if *in.Password, err = r.readNewPassword(ctx, settings.passwordFile); err != nil {
					return err
				}
			} else if slices.Contains(in.GetDirectoryFields(), "user") && in.GetDirectory().GetUser() == "" {
				in.Password = new(string)
			}
			if proto.Size(in) == 0 {
				return usagef("security-service set: nothing to change; see: cairn security-service set --help")
			}
			in.Mutation, in.Service = r.newMutationOptions(), trimKindPrefix(cairn.KindSecurityService, args[0])
			return r.updateSecurityService(ctx, in)
		},
	})
	settings.register(cmd)
	cmd.Flags().BoolVar(&asksPassword, "ask-password", false, "read a new password from the terminal or stdin")
	addDetailsFlags(cmd, &in.Name, &in.DisplayName, &in.Description)
	return cmd
}

func (r *runner) updateSecurityService(ctx context.Context, in *pb.UpdateSecurityServiceRequest) error {
	resp, err := r.client.SecurityServices().UpdateSecurityService(ctx, in)
	if err != nil {
		return err
	}
	r.printIfDryRun("change %s", securityServiceView.ref(resp.GetService()))
	if in.Directory != nil || in.Password != nil {
		if err := r.waitForServersOf(ctx, resp.GetService().GetNetworkIds()...); err != nil {
			return err
		}
	}
	return r.print(securityServiceView.newRowResult(resp.GetService()))
}

func (a *App) newSecurityServiceDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: []arg{serviceArg}, short: "Delete a security service that no share network uses", features: withOutput | withProject | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.DeleteSecurityServiceRequest{Mutation: r.newMutationOptions(), Service: trimKindPrefix(cairn.KindSecurityService, args[0])}
			resp, err := r.client.SecurityServices().DeleteSecurityService(ctx, in)
			if err != nil {
				return err
			}
			ref := kindRef(cairn.KindSecurityService, args[0])
			r.printIfDryRun("delete %s", ref)
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText("deleted"), resp))
		},
	})
}
