export const run = {
  // The Job fails if this throws.
  async run() {
    console.log(`${process.env.GREETING ?? "Hi"} from JavaScript, in a job`);
  },
};
