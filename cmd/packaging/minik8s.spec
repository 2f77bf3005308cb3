# package.sh defines the macros that start with "package_". The scriptlets translate RPM's count of installed versions
# into dpkg's arguments, and run the Debian package's scripts.

# The binary must stay identical to the released one.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# The same files give the same package.
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: minik8s
Version: %{package_version}
Release: 1
Summary: Kubernetes distribution in one binary
License: Apache-2.0
AutoReqProv: no
# Some distributions give nftables the epoch 1.
Requires: ((nftables >= 1.0.2 with nftables < 1:0) or nftables >= 1:1.0.2), ca-certificates
Requires(post,preun): grep

%description
It includes the API server, a replicated store, the scheduler, the
controllers, a container runtime, the pod network, DNS and an ingress.

%install
cp -a "%{package_root}/usr" "%{buildroot}"

%post
if [ "$1" = 1 ]; then set -- configure; else set -- configure previous; fi
%include %{package_scripts}/postinst

%preun
if [ "$1" = 0 ]; then set -- remove; else set -- upgrade; fi
%include %{package_scripts}/prerm

%files
%defattr(-,root,root)
/usr/bin/minik8s
/usr/share/bash-completion/completions/minik8s
%license /usr/share/licenses/minik8s
