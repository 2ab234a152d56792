/* A library that knows only MPI_COMM_WORLD. Built as a program, it prints the size of its world. */
#include <mpi.h>
#include <stdio.h>

static int rank(void) {
    int found;
    MPI_Comm_rank(MPI_COMM_WORLD, &found);
    return found;
}

int total(int x) {
    MPI_Allreduce(MPI_IN_PLACE, &x, 1, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
    return x;
}

int first_answer(int x) {
    if (rank() == 0)
        MPI_Recv(&x, 1, MPI_INT, MPI_ANY_SOURCE, 3, MPI_COMM_WORLD, MPI_STATUS_IGNORE);
    else
        MPI_Send(&x, 1, MPI_INT, 0, 3, MPI_COMM_WORLD);
    return x;
}

int announce(int x) {
    MPI_Bcast(&x, 1, MPI_INT, 0, MPI_COMM_WORLD);
    return x;
}

void keep_listening(void) {
    static char buffer[1000];
    static MPI_Request request;
    MPI_Irecv(buffer, sizeof buffer, MPI_BYTE, MPI_ANY_SOURCE, MPI_ANY_TAG, MPI_COMM_WORLD, &request);
}

void write_file(const char *path, int x) { fprintf(fopen(path, "w"), "%d", x); }

void give_up(void) { MPI_Abort(MPI_COMM_WORLD, 3); }

void finish(void) { MPI_Finalize(); }

int main(void) {
    MPI_Init(NULL, NULL);
    int size = total(1);
    if (rank() == 0)
        printf("%d\n", size);
    return MPI_Finalize();
}
