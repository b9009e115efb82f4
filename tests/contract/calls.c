// The part of the probe that a shell cannot do. Prints `call.NAME allowed` or `call.NAME denied` for system calls.
// With a pid as its argument, it only attaches to that process as a debugger does.
#define _GNU_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ptrace.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

// Makes a call in a child process, so that it cannot affect the later ones.
static void try(const char *name, long number, long first, long second, long third) {
    if (fork() == 0) {
        alarm(20);
        long result = syscall(number, first, second, third, -1L, -1L, -1L);
        _exit(result == -1 && (errno == EPERM || errno == ENOSYS));
    }
    int status;
    wait(&status);
    printf("call.%s %s\n", name, status == 0 ? "allowed" : "denied");
}

static void trace_child(void) {
    pid_t child = fork();
    if (child == 0) {
        _exit(pause());
    }
    printf("call.trace_child %s\n", ptrace(PTRACE_SEIZE, child, 0, 0) == 0 ? "allowed" : "denied");
    kill(child, SIGKILL);
    wait(NULL);
}

int main(int count, char **arguments) {
    if (count > 1) {
        return ptrace(PTRACE_SEIZE, atoi(arguments[1]), 0, 0) != 0;
    }
// With invalid arguments, a call that passes the filter and the check of privileges fails with another error.
#define CALL(name) try(#name, SYS_##name, -1, -1, -1);
#include "names.h"
    try("user_namespace", SYS_unshare, CLONE_NEWUSER, 0, 0);
    try("raw_socket", SYS_socket, AF_INET, SOCK_RAW, IPPROTO_ICMP);
    try("sctp_socket", SYS_socket, AF_INET, SOCK_STREAM, IPPROTO_SCTP);
    try("crypto_socket", SYS_socket, AF_ALG, SOCK_SEQPACKET, 0);
    try("netlink_socket", SYS_socket, AF_NETLINK, SOCK_RAW, 0);
    trace_child();
}
